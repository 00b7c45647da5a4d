//! A cache on the disk, in the layout that Nix itself uses (`nix copy --to file://…`).
//!
//! | file | contents |
//! |---|---|
//! | `nix-cache-info` | the cache metadata |
//! | `HASH.narinfo` | a path's metadata |
//! | `nar/NAME` | a NAR |
//! | `.incoming/` | files that are not complete yet |
//! | `.lock` | a lock: shared by all that publish paths, exclusive for removing paths |

mod gc;
mod stamp;
mod temp_file;

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, getpid, test_kill_process};

pub(crate) use self::stamp::FileStamp;
pub(crate) use self::temp_file::TempFile;
use crate::cache_info::CacheInfo;
use crate::narinfo::{MAX_NARINFO_SIZE, NarInfo, is_file_name};
use crate::store_path::{PathHash, StoreDir};

/// The number of narinfos that are kept in memory.
const NARINFO_CACHE_SIZE: usize = 20_000;
/// The TTL of an incomplete upload.
const PENDING_UPLOAD_TTL: Duration = Duration::from_secs(24 * 3600);

/// An on-disk binary cache. Its methods do blocking I/O.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    info: CacheInfo,
    narinfo_cache: Mutex<HashMap<PathHash, Arc<CachedNarInfo>>>,
    /// The files whose hash was verified, with their state at that time.
    verified: Mutex<HashMap<String, FileStamp>>,
    temp_counter: AtomicU64,
}

/// A narinfo in the directory.
#[derive(Debug)]
pub(crate) struct CachedNarInfo {
    pub(crate) info: Arc<NarInfo>,
    stamp: FileStamp,
}

/// An open NAR file.
#[derive(Debug)]
pub(crate) struct NarFile {
    pub(crate) file: File,
    pub(crate) size: u64,
    pub(crate) stamp: FileStamp,
}

/// An error opening a cache directory.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// An I/O error.
    #[error("cannot access {path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The cache belongs to a different store directory.
    #[error("{path} is a cache for store {actual}, not {expected}; use another directory, or specify that store")]
    StoreDirMismatch {
        /// The path of the cache directory.
        path: PathBuf,
        /// The cache's actual store directory.
        actual: StoreDir,
        /// The expected store directory.
        expected: StoreDir,
    },
    /// The cache's `nix-cache-info` file cannot be read.
    #[error("cannot read {path}: {source}")]
    Info {
        /// The path of the `nix-cache-info` file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: crate::InvalidStorePath,
    },
}

impl Directory {
    /// Opens the cache in a directory, or creates a new one.
    ///
    /// # Errors
    /// The directory cannot be used, or it is a cache of another store than `store`.
    pub fn open(path: impl Into<PathBuf>, store: Option<&StoreDir>) -> Result<Self, DirectoryError> {
        let path = path.into();
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| DirectoryError::Io { path, source }
        };
        for part in ["nar", ".incoming"] {
            let part = path.join(part);
            fs::create_dir_all(&part).map_err(failed(&part))?;
        }
        let file = path.join("nix-cache-info");
        let found = match fs::read_to_string(&file) {
            Ok(text) => {
                Some(text.parse::<CacheInfo>().map_err(|source| DirectoryError::Info { path: file.clone(), source })?)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed(&file)(error)),
        };
        let new = found.is_none();
        let info = found
            .unwrap_or_else(|| CacheInfo { store_dir: store.cloned().unwrap_or_default(), ..CacheInfo::default() });
        if let Some(expected) = store.filter(|expected| **expected != info.store_dir) {
            return Err(DirectoryError::StoreDirMismatch { path, actual: info.store_dir, expected: expected.clone() });
        }
        let directory = Self {
            path,
            info,
            narinfo_cache: Mutex::default(),
            verified: Mutex::default(),
            temp_counter: AtomicU64::default(),
        };
        if new {
            directory.write("nix-cache-info", directory.info.to_string().as_bytes()).map_err(failed(&file))?;
        }
        Ok(directory)
    }

    /// Returns the cache metadata.
    pub fn info(&self) -> &CacheInfo {
        &self.info
    }

    /// Cleans up interrupted and abandoned uploads. Only the process that serves the directory may call this; the returned file holds the
    /// lock that enforces it.
    ///
    /// # Errors
    /// Another process serves the directory, or it cannot be read.
    pub(crate) fn sweep(&self) -> io::Result<File> {
        let incoming_path = self.path.join(".incoming");
        let lock = File::options().write(true).create(true).truncate(false).open(incoming_path.join(".serving"))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|error| match error {
            rustix::io::Errno::WOULDBLOCK => io::Error::new(
                io::ErrorKind::ResourceBusy,
                "the cache directory is locked by another process that accepts uploads",
            ),
            error => error.into(),
        })?;
        for entry in fs::read_dir(&incoming_path)? {
            let entry = entry?;
            let name = entry.file_name();
            let Some(name) = name.to_str() else { continue };
            let old =
                || entry.metadata().and_then(|file| file.modified()).is_ok_and(|at| is_older(at, PENDING_UPLOAD_TTL));
            let left = if name.ends_with(temp_file::SUFFIX) {
                !is_owned_by_other_process(name)
            } else {
                name != ".serving" && old()
            };
            if left {
                tracing::info!(name, "removing incomplete upload");
                fs::remove_file(entry.path())?;
            }
        }
        Ok(lock)
    }

    /// Returns the narinfo of a path, or `None` if the path is not in the cache.
    pub(crate) fn narinfo(&self, hash: PathHash) -> io::Result<Option<Arc<CachedNarInfo>>> {
        let path = self.path.join(format!("{hash}.narinfo"));
        let metadata = match fs::metadata(&path) {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let stamp = FileStamp::from(&metadata);
        let known = self.narinfo_cache.lock().get(&hash).cloned();
        if let Some(known) = known.filter(|known| known.stamp == stamp) {
            return Ok(Some(known));
        }
        let mut text = String::new();
        let mut file = File::open(&path)?;
        let stamp = FileStamp::from(&file.metadata()?);
        Read::by_ref(&mut file).take(MAX_NARINFO_SIZE as u64).read_to_string(&mut text)?;
        let corrupt = |problem: String| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{} is corrupt: {problem}", path.display()))
        };
        let info: NarInfo = text.parse().map_err(|error| corrupt(format!("{error}")))?;
        if info.path.hash() != hash || info.store_dir != self.info.store_dir {
            return Err(corrupt(format!(
                "the narinfo describes a different path, {}",
                info.store_dir.join(&info.path)
            )));
        }
        let kept = Arc::new(CachedNarInfo { info: Arc::new(info), stamp });
        let mut narinfo_cache = self.narinfo_cache.lock();
        if narinfo_cache.len() >= NARINFO_CACHE_SIZE {
            narinfo_cache.clear();
        }
        narinfo_cache.insert(hash, Arc::clone(&kept));
        Ok(Some(kept))
    }

    /// True if the path is in the cache.
    pub(crate) fn has(&self, hash: PathHash) -> bool {
        self.path.join(format!("{hash}.narinfo")).exists()
    }

    /// Returns the hashes of all paths, sorted.
    pub(crate) fn hashes(&self) -> io::Result<Vec<PathHash>> {
        let mut hashes = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let name = entry?.file_name();
            hashes.extend(name.to_str().and_then(|name| name.strip_suffix(".narinfo")?.parse::<PathHash>().ok()));
        }
        hashes.sort_unstable();
        Ok(hashes)
    }

    /// Opens the file of a NAR. Returns `None` if it does not exist.
    pub(crate) fn nar(&self, name: &str) -> io::Result<Option<NarFile>> {
        if !is_file_name(name) {
            return Ok(None);
        }
        let file = match File::open(self.nar_path(name)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let metadata = file.metadata()?;
        let stamp = FileStamp::from(&metadata);
        Ok(Some(NarFile { size: metadata.len(), stamp, file }))
    }

    /// True if a file's hash was verified and the file has not changed since.
    pub(crate) fn is_verified(&self, name: &str, stamp: FileStamp) -> bool {
        self.verified.lock().get(name) == Some(&stamp)
    }

    /// Records that a file's hash was verified.
    pub(crate) fn mark_verified(&self, name: &str, stamp: FileStamp) {
        let mut verified = self.verified.lock();
        if verified.len() >= NARINFO_CACHE_SIZE {
            verified.clear();
        }
        verified.insert(name.to_owned(), stamp);
    }

    /// Creates a temporary file.
    pub(crate) fn temp_file(&self) -> io::Result<TempFile> {
        loop {
            let number = self.temp_counter.fetch_add(1, Ordering::Relaxed);
            let name = format!("{}-{number}{}", std::process::id(), temp_file::SUFFIX);
            match TempFile::create(self.path.join(".incoming").join(name)) {
                // Left over from an earlier process with the same PID.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => return created,
            }
        }
    }

    /// Returns the staging path of an upload.
    pub(crate) fn incoming_path(&self, name: &str) -> PathBuf {
        self.path.join(".incoming").join(name)
    }

    /// Returns the path of a NAR.
    pub(crate) fn nar_path(&self, name: &str) -> PathBuf {
        self.path.join("nar").join(name)
    }

    /// Returns the number of free bytes on the disk.
    pub(crate) fn free_disk_bytes(&self) -> io::Result<u64> {
        Ok(icefield_fs::DiskSpace::of(&self.path)?.free)
    }

    /// Writes a file atomically and durably.
    pub(crate) fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path.join(name);
        let parent = path.parent().unwrap_or(&self.path);
        fs::create_dir_all(parent)?;
        let mut temp_file = self.temp_file()?;
        temp_file.write_all(bytes)?;
        temp_file.persist(&path)?;
        sync(parent)
    }

    /// Publishes a path. `place` moves its NAR to the given place.
    pub(crate) fn publish(&self, info: &NarInfo, place: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        // Garbage collection would take a NAR without a narinfo for an orphan.
        let _lock = self.lock(FlockOperation::LockShared)?;
        let name = info.file_name().ok_or_else(|| io::Error::other(format!("{} is outside nar/", info.url)))?;
        place(&self.nar_path(name))?;
        // After a power failure, no narinfo may exist without its NAR.
        sync(&self.path.join("nar"))?;
        self.write(&format!("{}.narinfo", info.path.hash()), info.to_string().as_bytes())
    }

    fn lock(&self, how: FlockOperation) -> io::Result<File> {
        let lock = File::options().write(true).create(true).truncate(false).open(self.path.join(".lock"))?;
        flock(&lock, how)?;
        Ok(lock)
    }
}

/// True if a temporary file belongs to another live process that writes to the same directory.
fn is_owned_by_other_process(temp_file: &str) -> bool {
    let pid = temp_file.split('-').next().and_then(|pid| Pid::from_raw(pid.parse().ok()?));
    pid.is_some_and(|pid| pid != getpid() && test_kill_process(pid) != Err(rustix::io::Errno::SRCH))
}

/// Fsyncs a directory.
fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn is_older(at: SystemTime, than: Duration) -> bool {
    SystemTime::now().duration_since(at).is_ok_and(|age| age > than)
}
