//! The methods for capturing files, from the shortest freeze to the longest. Everything here blocks.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use icefield_api::CaptureMethod;
use icefield_archive::{Mirror, reflink_tree};
use icefield_fs::untrusted::{Handle, disk_usage};
use icefield_plan::VolumeId;
use icefield_runtime::data::DataDir;
use icefield_runtime::freeze::FreezeError;
use icefield_spec::Bytes;
use rustix::fs::{ioctl_ficlone, syncfs};
use tokio_util::sync::CancellationToken;

use super::directory::CaptureDirectories;
use super::writers::cancellation;
use super::{CaptureError, Capturer};
use crate::volumes::{MEASURE_TIMEOUT, available_space, btrfs, has_mounts};

/// The number of freezes that may be disturbed, for example by a restart, and the delay after each.
const MAX_RETRIES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The interval between checks of the free space during a copy.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A capture of files in progress.
pub(super) struct FileCapture {
    pub(super) capturer: Capturer,
    pub(super) directories: CaptureDirectories,
    pub(super) progress: Arc<AtomicU64>,
    pub(super) cancelled: CancellationToken,
}

impl FileCapture {
    /// Fills the capture directories, and returns the method that did.
    pub(super) fn run(&self) -> Result<CaptureMethod, CaptureError> {
        unreplaced(&self.directories.dirs, &self.directories.volumes, || self.use_best_method())
    }

    fn use_best_method(&self) -> Result<CaptureMethod, CaptureError> {
        let shared_blocks = if self.directories.pairs().any(|(volume, _)| has_mounts(&volume.data())) {
            None
        } else if self.can_snapshot()? {
            Some(retry(|| self.snapshot()).map(|()| CaptureMethod::Snapshot))
        } else if self.can_reflink()? {
            Some(retry(|| self.reflink()).map(|()| CaptureMethod::Reflink))
        } else {
            None
        };
        match shared_blocks {
            // With very many files, a copy needs the shorter freeze: it only compares their metadata.
            Some(Err(error @ (CaptureError::Io(_) | CaptureError::TooSlow))) if !self.cancelled.is_cancelled() => {
                tracing::warn!(%error, "cannot use a snapshot or reflinks; copying the volume instead");
            }
            Some(result) => return result,
            None => {}
        }
        self.copy().map(|()| CaptureMethod::Copy)
    }

    fn can_snapshot(&self) -> io::Result<bool> {
        for (volume, _) in self.directories.pairs() {
            if !btrfs::can_snapshot(&volume.data(), &|| self.check(None))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn can_reflink(&self) -> io::Result<bool> {
        let Some((volume, capture)) = self.directories.pairs().next() else { return Ok(false) };
        Ok(ioctl_ficlone(File::create(capture.metadata())?, File::open(volume.metadata())?).is_ok())
    }

    /// Even a single snapshot needs the freeze: btrfs first flushes the page cache, one file after the other.
    fn snapshot(&self) -> Result<(), CaptureError> {
        self.prepare_sharing()?;
        self.without_writers(|_| {
            self.directories.pairs().try_for_each(|(volume, capture)| btrfs::snapshot(&volume.data(), &capture.data()))
        })
    }

    fn reflink(&self) -> Result<(), CaptureError> {
        self.prepare_sharing()?;
        self.without_writers(|deadline| {
            self.directories.pairs().try_for_each(|(volume, capture)| {
                fs::create_dir(capture.data())?;
                reflink_tree(&volume.data(), &capture.data(), &mut || self.check(deadline))
            })
        })
    }

    /// Only blocks on the disk can be shared. Writing most of them now shortens the freeze.
    fn prepare_sharing(&self) -> io::Result<()> {
        self.directories.reset()?;
        Ok(syncfs(File::open(self.directories.dirs.volumes())?)?)
    }

    fn copy(&self) -> Result<(), CaptureError> {
        self.directories.reset()?;
        let mut needed = 0_u64;
        let mut mirrors = Vec::new();
        for (volume, capture) in self.directories.pairs() {
            needed = needed.saturating_add(disk_usage(&volume.data(), MEASURE_TIMEOUT)?);
            mirrors.push(Mirror::new(&volume.data(), capture.root())?);
        }
        let available = available_space(&self.directories.dirs.volumes())?;
        if needed > available {
            return Err(CaptureError::NoSpace { needed: Bytes::new(needed), available: Bytes::new(available) });
        }
        retry(|| {
            mirrors.iter_mut().try_for_each(|mirror| mirror.precopy(&mut self.copy_monitor(None)))?;
            self.without_writers(|deadline| {
                mirrors.iter_mut().try_for_each(|mirror| mirror.final_pass(&mut self.copy_monitor(deadline)))
            })
        })?;
        Ok(mirrors.into_iter().try_for_each(Mirror::finish)?)
    }

    /// Returns the callback of a [`Mirror`], which records its progress, and stops it before it fills the disk.
    fn copy_monitor(&self, deadline: Option<Instant>) -> impl FnMut(u64) -> io::Result<()> {
        let mut counted = 0;
        let mut checked_at = Instant::now();
        move |read: u64| {
            // Each pass counts from zero.
            self.progress.fetch_add(read.saturating_sub(counted), Ordering::Relaxed);
            counted = read;
            if checked_at.elapsed() >= SPACE_CHECK_INTERVAL {
                checked_at = Instant::now();
                if available_space(&self.directories.dirs.volumes())? == 0 {
                    return Err(io::ErrorKind::StorageFull.into());
                }
            }
            self.check(deadline)
        }
    }

    fn check(&self, deadline: Option<Instant>) -> io::Result<()> {
        if self.cancelled.is_cancelled() {
            return Err(cancellation());
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(())
    }

    fn without_writers(&self, copy: impl FnOnce(Option<Instant>) -> io::Result<()>) -> Result<(), CaptureError> {
        let duration = self.capturer.without_writers(&self.directories.volumes, &self.cancelled, copy)?;
        if !duration.is_zero() {
            tracing::info!(?duration, "paused for a backup");
        }
        Ok(())
    }
}

/// Runs `capture`, and fails if the directory of one of `volumes` was replaced meanwhile. An import does that, and deletes the files of the
/// old one without being a writer.
pub(crate) fn unreplaced<T>(
    dirs: &DataDir,
    volumes: &[VolumeId],
    capture: impl FnOnce() -> Result<T, CaptureError>,
) -> Result<T, CaptureError> {
    let open = |id| Handle::open(&dirs.volume(id).data());
    let roots = volumes.iter().copied().map(open).collect::<io::Result<Vec<_>>>()?;
    let captured = capture()?;
    let inode = |root: &Handle| (root.metadata().dev(), root.metadata().ino());
    for (&id, root) in volumes.iter().zip(&roots) {
        if !open(id).is_ok_and(|current| inode(&current) == inode(root)) {
            return Err(CaptureError::Replaced(id));
        }
    }
    Ok(captured)
}

/// Repeats `attempt` if its freeze was disturbed.
pub(crate) fn retry(mut attempt: impl FnMut() -> Result<(), CaptureError>) -> Result<(), CaptureError> {
    for _ in 0..MAX_RETRIES {
        match attempt() {
            Err(CaptureError::Freeze(FreezeError::Disturbed)) => std::thread::sleep(RETRY_DELAY),
            result => return result,
        }
    }
    attempt()
}
