use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use icefield_api::FullDisk;
use icefield_fs::DiskSpace;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};

use super::disk_trend::DiskTrend;

/// Watches the free space on the disk of the agent's directory. Replicas write their logs and volumes there, and the agent its node
/// configs.
pub struct DiskMonitor {
    state: watch::Receiver<DiskState>,
    _task: JoinSet<()>,
}

/// The result of a [`DiskMonitor`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskState {
    /// The disk, if it is nearly full.
    pub full: Option<FullDisk>,
    /// A sentence about a disk that is not yet, but is mostly full or fills up fast.
    pub warning: Option<String>,
    /// A sentence about a disk that takes no writes, as after the kernel has found errors on it.
    pub failure: Option<String>,
}

/// The free space in bytes below which a disk counts as full. For a small disk, it is a twentieth of the disk's size.
const LOW_SPACE_BYTES: u64 = 64 << 20;

impl DiskMonitor {
    /// Starts to poll the free space of the file system with `directory`. It needs a Tokio runtime.
    pub fn start(directory: PathBuf) -> Self {
        let (sender, state) = watch::channel(DiskState::default());
        let mut task = JoinSet::new();
        task.spawn(watch(directory, sender));
        Self { state, _task: task }
    }

    /// Returns true if the result has changed since the last call of [`Self::state`].
    pub fn has_changed(&self) -> bool {
        self.state.has_changed().unwrap_or(false)
    }

    /// Returns the result of the last check.
    pub fn state(&mut self) -> DiskState {
        self.state.borrow_and_update().clone()
    }
}

/// The assumed maximum write rate, in bytes per second. The more space is free, the later the next check can be.
const MAX_WRITE_RATE: u64 = 1 << 30;

/// The minimum and maximum polling interval.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(30);

async fn watch(directory: PathBuf, state: watch::Sender<DiskState>) {
    let start = Instant::now();
    let mut trend = DiskTrend::default();
    loop {
        let path = directory.clone();
        let was_full = state.borrow().full.is_some();
        // A file system that hangs must not block the heartbeats.
        let checks = spawn_blocking(move || (check(&path, was_full), write_failure(&path)));
        let Ok((checked, failure)) = checks.await else { return };
        let mut delay = MAX_POLL_INTERVAL;
        match checked {
            Ok((DiskSpace { free, size, .. }, now)) => {
                delay = poll_interval(free);
                if now.is_some() != was_full {
                    match &now {
                        Some(disk) => tracing::warn!(free = %disk.free, path = %disk.path, "the disk is nearly full"),
                        None => tracing::info!("disk space has recovered"),
                    }
                }
                let warning = trend.add(start.elapsed(), free, size).filter(|_| now.is_none());
                let warning =
                    warning.map(|warning| format!("the disk of {} {warning}; free some space", directory.display()));
                let now = DiskState { full: now, warning, failure };
                state.send_if_modified(|before| std::mem::replace(before, now.clone()) != now);
            }
            Err(error) => tracing::debug!(%error, "cannot read the disk usage"),
        }
        tokio::time::sleep(delay).await;
    }
}

/// Returns the time until the next check of a disk with `free` free bytes.
fn poll_interval(free: u64) -> Duration {
    Duration::from_secs(free / MAX_WRITE_RATE).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}

/// Returns the space of the disk that contains `directory`, and a report if that disk is nearly full.
fn check(directory: &Path, was_full: bool) -> std::io::Result<(DiskSpace, Option<FullDisk>)> {
    let space = DiskSpace::of(directory)?;
    Ok((space, is_full(space.free, space.size, was_full).then(|| FullDisk::new(space.free, directory))))
}

/// Tries to create a file without a name, because a file system that has turned read-only after an error need not say so in its flags.
fn write_failure(directory: &Path) -> Option<String> {
    use rustix::fs::{Mode, OFlags, open};
    use rustix::io::Errno;
    let error = open(directory, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR).err()?;
    matches!(error, Errno::ROFS | Errno::IO)
        .then(|| format!("the disk of {} takes no writes: {error}; `dmesg` may say why", directory.display()))
}

/// Returns true if the disk that contains `directory` is so low on space that old releases should be garbage-collected.
pub fn is_under_pressure(directory: &Path) -> bool {
    DiskSpace::of(directory).is_ok_and(|space| space.free < reserved_bytes(space.size))
}

/// Returns the free space below which a disk of `size` bytes is under pressure. 15 % is the kubelet's threshold for images. On a large
/// disk, that is far more than any release needs.
pub fn reserved_bytes(size: u64) -> u64 {
    (size / 100 * 15).min(4 << 30)
}

/// Returns true if a disk counts as full. One that `was_full` needs 50 % more free space to recover, so that the state does not flap.
fn is_full(free: u64, size: u64, was_full: bool) -> bool {
    let low = LOW_SPACE_BYTES.min(size / 20);
    free < if was_full { low + low / 2 } else { low }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_disk_is_under_pressure_only_when_few_gigabytes_are_left() {
        let is_under_pressure = |free: u64, size: u64| (free << 30) < reserved_bytes(size << 30);
        assert!(is_under_pressure(1, 10) && !is_under_pressure(2, 10));
        assert!(is_under_pressure(3, 250) && !is_under_pressure(30, 250));
    }

    #[test]
    fn a_disk_is_polled_again_before_it_can_fill_up() {
        for (gibibytes, seconds) in [(0, 2), (12, 12), (4000, 30)] {
            assert_eq!(poll_interval(gibibytes << 30), Duration::from_secs(seconds), "{gibibytes} GiB");
        }
    }

    #[test]
    fn a_disk_at_the_threshold_does_not_flap() {
        const MIB: u64 = 1 << 20;
        let cases = [(65, false, false), (63, false, true), (90, true, true), (97, true, false)];
        for (free, was_full, full) in cases {
            assert_eq!(is_full(free * MIB, 100 << 30, was_full), full, "{free} MiB, {was_full}");
        }
        assert!(!is_full(MIB, 4 * MIB, false), "a small disk is not full from the start");
        assert!(is_full(0, 4 * MIB, false));
        assert!(!is_full(0, 0, false), "nothing is known of some file systems");
    }
}

#[cfg(test)]
mod system {
    use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

    #[test]
    fn a_read_only_disk_is_a_failure() {
        icefield_lab::require::root();
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(super::write_failure(directory.path()), None);
        mount("tmpfs", directory.path(), "tmpfs", MountFlags::RDONLY, None).unwrap();
        let failure = super::write_failure(directory.path());
        unmount(directory.path(), UnmountFlags::empty()).unwrap();
        assert!(failure.unwrap().contains("takes no writes: Read-only file system"));
    }
}
