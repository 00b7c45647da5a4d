use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// The storage for one server's files: a directory of the machine, or a simulated disk.
pub trait Disk: Debug + Send + Sync + 'static {
    /// Returns the file's path for error messages.
    fn path(&self, name: &str) -> PathBuf;

    /// Returns the size of a file in bytes, or `None` if it does not exist.
    fn size(&self, name: &str) -> io::Result<Option<u64>>;

    /// Returns the content of a file, or `None` if it does not exist.
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>>;

    /// Replaces a file's content atomically and durably. A crash leaves either the old or the new content.
    fn replace(&self, name: &str, content: &[u8]) -> io::Result<()>;

    /// Overwrites a small fixed-length file without an fsync. The write may be lost on power failure.
    fn overwrite_unsynced(&self, name: &str, content: &[u8]) -> io::Result<()>;

    /// Removes a file if it exists.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns the names of all files.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Durably creates a preallocated file of `length` zero bytes.
    fn create(&self, name: &str, length: u64) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Locks all files for one server until the returned value is dropped. While another server has the lock, the error
    /// is of the kind [`WouldBlock`](ErrorKind::WouldBlock).
    fn lock(&self) -> io::Result<Box<dyn DiskLock>>;

    /// Returns the number of free bytes.
    fn free(&self) -> io::Result<u64>;

    /// Reserves this many bytes, so that writes that have begun can be finished when the disk gets full.
    fn reserve(&self, bytes: u64) -> io::Result<()>;

    /// Frees the reserved space.
    fn release(&self) -> io::Result<()>;

    /// Returns the delay to add to each write to the log. Only a simulated disk has one.
    fn latency(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the size of a new log file in bytes. A file for a single larger write is larger.
    fn log_file(&self) -> u64 {
        4 << 20
    }
}

/// A file that is written in place.
pub trait DiskFile: Debug + Send + Sync + 'static {
    /// Fills `out` with the bytes from offset `at` on.
    fn read_at(&self, at: u64, out: &mut [u8]) -> io::Result<()>;

    /// Writes `content` at offset `at`, without an fsync.
    fn write_at(&self, at: u64, content: &[u8]) -> io::Result<()>;

    /// Flushes all writes to stable storage.
    fn sync(&self) -> io::Result<()>;
}

/// A lock on a disk's files for one server. Dropping it releases the lock.
pub trait DiskLock: Debug + Send + Sync + 'static {}

impl DiskLock for File {}

impl DiskFile for File {
    fn read_at(&self, at: u64, out: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(out, at)
    }

    fn write_at(&self, at: u64, content: &[u8]) -> io::Result<()> {
        self.write_all_at(content, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// The name of the file that reserves space.
const RESERVE_FILE: &str = "reserve";

/// The name of the file that is locked while a server uses the directory.
const LOCK_FILE: &str = "lock";

/// A directory of this machine. Only its owner can read the files, because the state contains the private keys of the
/// CAs.
#[derive(Debug)]
pub struct DirectoryDisk {
    path: PathBuf,
    /// The open files that [`Disk::overwrite_unsynced`] writes to, by name.
    unsynced: Mutex<BTreeMap<String, File>>,
}

impl DirectoryDisk {
    /// Opens the directory at `path`, and creates it if it does not exist.
    pub fn open(path: PathBuf) -> io::Result<Self> {
        // The parent directories get the default mode: an agent may have its directory there too, and its services must be
        // able to pass through.
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        Ok(Self { path, unsynced: Mutex::default() })
    }
}

impl Disk for DirectoryDisk {
    fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        present(fs::metadata(self.path(name)).map(|file| file.len()))
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        present(fs::read(self.path(name)))
    }

    fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        icefield_fs::write_private(&self.path(name), content)
    }

    fn overwrite_unsynced(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let mut open = self.unsynced.lock();
        if !open.contains_key(name) {
            let file = File::options().create(true).truncate(false).write(true).open(self.path(name))?;
            open.insert(name.to_owned(), file);
        }
        open[name].write_all_at(content, 0)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.unsynced.lock().remove(name);
        present(fs::remove_file(self.path(name))).map(drop)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let names = fs::read_dir(&self.path)?.map(|file| Ok(file?.file_name().into_string().ok()));
        names.filter_map(Result::transpose).collect()
    }

    fn create(&self, name: &str, length: u64) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.path(name);
        let file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?;
        file.set_permissions(Permissions::from_mode(0o600))?;
        match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, length) {
            // Some file systems cannot reserve space. There, the file grows as it is written.
            Err(rustix::io::Errno::OPNOTSUPP) => {}
            allocated => allocated?,
        }
        file.sync_all()?;
        File::open(&self.path)?.sync_all()?;
        Ok(Arc::new(file))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(File::options().read(true).write(true).open(self.path(name))?))
    }

    fn lock(&self) -> io::Result<Box<dyn DiskLock>> {
        let lock = File::options().write(true).create(true).truncate(false).mode(0o600).open(self.path(LOCK_FILE))?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(lock))
    }

    fn free(&self) -> io::Result<u64> {
        Ok(icefield_fs::DiskSpace::of(&self.path)?.free)
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        let file = File::options().create(true).truncate(false).write(true).open(self.path(RESERVE_FILE))?;
        Ok(rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes)?)
    }

    fn release(&self) -> io::Result<()> {
        self.remove(RESERVE_FILE)
    }
}

/// Returns `None` instead of an error if the file does not exist.
fn present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
