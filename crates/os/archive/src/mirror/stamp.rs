//! Proof from a file's metadata that its content has not changed since it was read.
//!
//! Every write sets the inode's change time, which a tenant cannot set back. But content can change under an equal change time:
//!
//! - The clock is coarse, and a write sets the time before it stores its data. So a recent change time proves nothing.
//! - A write to a shared memory mapping sets the time only if the page was clean. So the file system is flushed before a file is read,
//!   which makes the next write to each page fault.
//! - Some file systems, such as tmpfs, do not track such writes at all. So only known ones are trusted.

use std::cell::OnceCell;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use icefield_fs::untrusted::Handle;
use rustix::fs::{fstatfs, syncfs};

/// The age from which a change time is trusted.
///
/// It covers the clock's granularity and direct I/O in flight. A buffered write may take any time: it holds the inode's lock, which the
/// reader waits for in `lseek(SEEK_DATA)` or `read`.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(5);

/// The magic numbers of ext4, XFS and Btrfs, from `linux/magic.h`.
const TRUSTED_FILE_SYSTEMS: [i128; 3] = [0xEF53, 0x5846_5342, 0x9123_683E];

/// The size and the change time of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    size: u64,
    /// Seconds and nanoseconds since the Unix epoch.
    changed_at: (i64, i64),
}

impl Stamp {
    pub(super) fn of(file: &Metadata) -> Self {
        Self { size: file.len(), changed_at: (file.ctime(), file.ctime_nsec()) }
    }
}

/// Decides which stamps of one pass a later pass can rely on.
pub(super) struct StampCheck<'a> {
    root: &'a Handle,
    settled_before: (i64, i64),
    is_flushed: OnceCell<bool>,
}

impl<'a> StampCheck<'a> {
    /// Creates the check for a pass that reads the files as they are at `time` or later.
    pub(super) fn new(root: &'a Handle, time: SystemTime, settle_time: Duration) -> Self {
        let limit = time.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(settle_time);
        let settled_before = (limit.as_secs().cast_signed(), limit.subsec_nanos().into());
        Self { root, settled_before, is_flushed: OnceCell::new() }
    }

    /// Returns true if any change of the file's content after this call changes its stamp.
    pub(super) fn is_reliable(&self, file: &Metadata) -> bool {
        file.dev() == self.root.metadata().dev()
            && Stamp::of(file).changed_at < self.settled_before
            && *self.is_flushed.get_or_init(|| self.flush())
    }

    /// Flushes the file system if it is a trusted one. An `fdatasync` for each file would flush the disk's cache each time.
    fn flush(&self) -> bool {
        let Ok(root) = File::open(self.root.proc_path()) else { return false };
        fstatfs(&root).is_ok_and(|status| TRUSTED_FILE_SYSTEMS.contains(&status.f_type.into())) && syncfs(&root).is_ok()
    }
}
