//! Packages: the files deployed with a service.
//!
//! A package is the NAR of a directory. It is content-addressed: its store path is the NAR hash, so it can be verified without a signature.
//! [`Packages`] stores the archives that users upload and that servers and nodes distribute. [`UnpackedPackages`] holds the extracted ones
//! that run on this node.

mod backup;
mod closures;
mod receive;
mod unpack;
mod unpacked;

use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use icefield_fs::RESERVED_BYTES;
use parking_lot::Mutex;

pub use self::closures::manifest_narinfos;
pub use self::receive::ReceiveError;
pub use self::unpack::unpack_verified;
pub use self::unpacked::UnpackedPackages;
use crate::compression::Compression;
use crate::directory::{Directory, DirectoryError, TempFile};
use crate::fetch::{FetchError, FetchOptions, Fetcher, Source};
use crate::nar::{self, Sink};
use crate::narinfo::NarInfo;
use crate::store_path::{PathHash, StoreDir, StorePath};
use crate::verifier::{FileHashes, NarVerifier};

/// The maximum size of a package, in bytes.
pub const MAX_PACKAGE_SIZE: u64 = 16 << 30;
/// The maximum number of files, directories and symlinks in a package.
const MAX_ENTRIES: usize = 250_000;

/// An on-disk store of package archives. All methods except [`fetch`](Self::fetch) do blocking I/O.
#[derive(Debug, Clone)]
pub struct Packages {
    directory: Arc<Directory>,
    /// Serializes writes of upload chunks.
    uploads: Arc<Mutex<receive::UploadVerifiers>>,
}

impl Packages {
    /// Opens the directory at `path`, or creates it. This process must not be writing to it already.
    ///
    /// # Errors
    /// The package directory cannot be opened.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, DirectoryError> {
        let directory = Directory::open(path, Some(&StoreDir::packages()))?;
        // Earlier processes may have left partial files. If the cleanup fails, the next process retries it.
        drop(directory.sweep());
        Ok(Self::from_directory(Arc::new(directory)))
    }

    /// Wraps an open cache directory, which must hold packages.
    pub fn from_directory(directory: Arc<Directory>) -> Self {
        Self { directory, uploads: Arc::default() }
    }

    /// Packs a directory, skipping entries for which `include` returns false. The result is reproducible: timestamps, owners and all
    /// permissions except the execute bit are ignored.
    ///
    /// # Errors
    /// Something cannot be read or written, or the directory is too large.
    pub fn pack(&self, from: &Path, include: &mut dyn FnMut(&Path) -> bool) -> io::Result<StorePath> {
        if !std::fs::metadata(from)?.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        // `from` may be a symlink, which a NAR would store instead of following.
        let from = std::fs::canonicalize(from)?;
        self.write_nar(|writer| {
            let mut entries = 0;
            nar::pack_selected(&from, writer, &mut |path| {
                let wanted = include(path);
                entries += usize::from(wanted);
                wanted
            })?;
            if entries > MAX_ENTRIES {
                return Err(io::Error::other(format!("package has {entries} files; the limit is {MAX_ENTRIES}")));
            }
            Ok(())
        })
    }

    /// Moves a complete package into place, unless it already exists.
    fn persist(&self, temp_file: TempFile, hashes: FileHashes) -> io::Result<StorePath> {
        let info = info(&hashes);
        if !self.renew(info.path.hash())? {
            self.directory.publish(&info, |to| temp_file.persist(to))?;
        }
        Ok(info.path)
    }

    /// Fetches a package from the first of `sources` that has it, unless it exists locally. Returns false if none has it.
    ///
    /// # Errors
    /// The package cannot be fetched or stored.
    pub async fn fetch(&self, hash: PathHash, sources: Vec<Source>) -> Result<bool, FetchError> {
        let options = FetchOptions { packages: true, max_concurrent: 1, reserve: RESERVED_BYTES };
        let fetcher = Fetcher::new(options, Arc::clone(&self.directory), None, sources, Vec::new());
        Ok(fetcher.fetch(hash).await?.is_some())
    }

    /// Returns true if a package is in the cache.
    pub fn has(&self, hash: PathHash) -> bool {
        self.directory.has(hash)
    }

    /// Resets the age of a package, to protect it from [`Self::remove_unreferenced`]. Returns false if it is not in the store.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn renew(&self, hash: PathHash) -> io::Result<bool> {
        self.directory.renew(hash)
    }

    /// Returns the narinfo of a package as text, or `None` if the package is not in the cache.
    ///
    /// # Errors
    /// The package's files cannot be read.
    pub fn narinfo(&self, hash: PathHash) -> io::Result<Option<String>> {
        Ok(self.directory.narinfo(hash)?.map(|kept| kept.info.to_string()))
    }

    /// Opens the NAR with this file name, as narinfos have it. Returns it with its size in bytes.
    ///
    /// # Errors
    /// The package's files cannot be read.
    pub fn nar(&self, name: &str) -> io::Result<Option<(File, u64)>> {
        Ok(self.directory.nar(name)?.map(|nar| (nar.file, nar.size)))
    }

    /// Opens the NAR of a package. Returns it with its size in bytes, or `None` if the package is not in the cache.
    ///
    /// # Errors
    /// The package's files cannot be read.
    pub fn open_nar(&self, path: &StorePath) -> io::Result<Option<(File, u64)>> {
        let info = self.directory.narinfo(path.hash())?;
        info.and_then(|kept| self.nar(kept.info.file_name()?).transpose()).transpose()
    }

    /// Garbage-collects packages that are neither `needed` nor newer than `grace`, along with abandoned uploads. Returns the number of
    /// packages removed.
    ///
    /// # Errors
    /// The directory cannot be read or written.
    pub fn remove_unreferenced(
        &self,
        needed: impl IntoIterator<Item = StorePath>,
        grace: Duration,
    ) -> io::Result<usize> {
        let removed = self.directory.collect(&needed.into_iter().map(|path| path.hash()).collect(), grace)?;
        self.remove_unfinished(|file| file.modified().is_ok_and(|at| is_older(at, receive::PARTIAL_UPLOAD_TTL)))?;
        Ok(removed)
    }

    fn remove_unfinished(&self, is_old: impl Fn(&Metadata) -> bool) -> io::Result<()> {
        for entry in std::fs::read_dir(self.directory.incoming_path(""))? {
            let entry = entry?;
            let is_part = entry.file_name().to_str().is_some_and(|name| name.ends_with(receive::SUFFIX));
            if is_part && entry.metadata().is_ok_and(|file| is_old(&file)) {
                std::fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

/// Writes a NAR to a file, and computes its hash.
struct NarWriter {
    temp_file: BufWriter<TempFile>,
    verifier: NarVerifier,
}

impl Sink for NarWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.verifier.update(bytes)?;
        if self.verifier.unpacked() > MAX_PACKAGE_SIZE {
            return Err(io::Error::other(format!("package exceeds the limit of {} MiB", MAX_PACKAGE_SIZE >> 20)));
        }
        self.temp_file.write_all(bytes)
    }
}

fn info(hashes: &FileHashes) -> NarInfo {
    info_of(hashes.nar_hash, hashes.nar_size)
}

fn info_of(nar_hash: crate::Hash, nar_size: u64) -> NarInfo {
    NarInfo {
        store_dir: StoreDir::packages(),
        path: StorePath::of_package(nar_hash),
        url: format!("nar/{}.nar", nar_hash.base32()),
        compression: Compression::None,
        file_hash: Some(nar_hash),
        file_size: Some(nar_size),
        nar_hash,
        nar_size,
        references: Vec::new(),
        deriver: None,
        system: None,
        signatures: Vec::new(),
        ca: None,
    }
}

fn is_older(at: SystemTime, than: Duration) -> bool {
    SystemTime::now().duration_since(at).is_ok_and(|age| age > than)
}

#[cfg(test)]
mod tests;
