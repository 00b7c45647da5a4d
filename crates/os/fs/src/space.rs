use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::StatVfs;

/// The bytes that downloads, copies, builds and backups leave free on any disk. Logs, volumes and the Raft log need them more.
pub const RESERVED_BYTES: u64 = 256 << 20;

/// The space of a file system. What only root may use counts as neither used nor free, as in `df`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The size in bytes. Some network file systems report 0.
    pub size: u64,
    /// The bytes in use.
    pub used: u64,
    /// The free bytes.
    pub free: u64,
    /// The number of inodes; 0 if the file system has no fixed number.
    pub inodes: u64,
    /// The number of free inodes.
    pub free_inodes: u64,
}

#[allow(clippy::disallowed_methods, reason = "this is the way to which the ban points")]
impl DiskSpace {
    /// Measures the file system that contains `path`.
    ///
    /// # Errors
    /// The path does not exist, or the file system fails.
    pub fn of(path: impl AsRef<Path>) -> io::Result<Self> {
        Ok(Self::from_statvfs(&rustix::fs::statvfs(path.as_ref())?))
    }

    /// Measures the file system of an open file or directory.
    ///
    /// # Errors
    /// The file system fails.
    pub fn of_open(file: impl AsFd) -> io::Result<Self> {
        Ok(Self::from_statvfs(&rustix::fs::fstatvfs(file)?))
    }

    fn from_statvfs(disk: &StatVfs) -> Self {
        let blocks = [disk.f_blocks, disk.f_blocks.saturating_sub(disk.f_bfree), disk.f_bavail];
        let [size, used, free] = blocks.map(|blocks| blocks.saturating_mul(disk.f_frsize));
        Self { size, used, free, inodes: disk.f_files, free_inodes: disk.f_favail }
    }

    /// Returns the bytes that may be written before only [`RESERVED_BYTES`] are free.
    pub const fn spare(&self) -> u64 {
        self.free.saturating_sub(RESERVED_BYTES)
    }

    /// True if the reserve stays free after `bytes` more are written, or the file system reports no size.
    pub const fn has_room_for(&self, bytes: u64) -> bool {
        self.size == 0 || self.free >= bytes.saturating_add(RESERVED_BYTES)
    }
}

/// Checks that `bytes` more may be written to the file system that contains `path`.
///
/// # Errors
/// `StorageFull` if they may not, and those of [`DiskSpace::of`].
pub fn check_room(path: &Path, bytes: u64) -> io::Result<()> {
    if DiskSpace::of(path)?.has_room_for(bytes) {
        return Ok(());
    }
    let message =
        format!("the disk with {} is full: less than {} MiB would stay free", path.display(), RESERVED_BYTES >> 20);
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_stays_free() {
        let disk = DiskSpace { size: 1 << 30, used: 0, free: RESERVED_BYTES + 5, inodes: 0, free_inodes: 0 };
        assert_eq!([5, 6, u64::MAX].map(|bytes| disk.has_room_for(bytes)), [true, false, false]);
        assert_eq!(disk.spare(), 5);
        assert!(DiskSpace { size: 0, free: 0, ..disk }.has_room_for(1));
        assert_eq!(check_room(&std::env::temp_dir(), u64::MAX).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
