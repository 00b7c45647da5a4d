use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::process::{Flock, FlockType, fcntl_getlk};

/// The exclusive lock for running a replica. A supervisor holds it for its whole lifetime.
///
/// This is a record lock, because the kernel tells who holds one. So the holder can be found even if all other files are lost, and its PID
/// cannot be that of another process.
#[derive(Debug)]
pub struct RunLock {
    _file: File,
}

impl RunLock {
    /// Takes the lock at `path`; `None` if another process holds it.
    pub fn take(path: &Path) -> io::Result<Option<Self>> {
        Self::lock(path, FlockOperation::NonBlockingLockExclusive)
    }

    /// Takes the lock at `path` together with others; `None` if a process holds it exclusively.
    pub(crate) fn take_shared(path: &Path) -> io::Result<Option<Self>> {
        Self::lock(path, FlockOperation::NonBlockingLockShared)
    }

    fn lock(path: &Path, operation: FlockOperation) -> io::Result<Option<Self>> {
        // Anybody who can read the file could lock it.
        let file = OpenOptions::new().create(true).truncate(false).read(true).write(true).mode(0o600).open(path)?;
        match fcntl_lock(&file, operation) {
            Ok(()) => Ok(Some(Self { _file: file })),
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::ACCESS) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the PID of another process that holds the lock at `path`.
pub fn lock_holder(path: &Path) -> io::Result<Option<u32>> {
    let file = match OpenOptions::new().write(true).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let held = fcntl_getlk(&file, &Flock::from(FlockType::WriteLock))?;
    Ok(held.and_then(|lock| lock.pid).map(|pid| pid.as_raw_nonzero().get().unsigned_abs()))
}
