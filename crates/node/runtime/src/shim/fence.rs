use std::fs::OpenOptions;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use rustix::time::{TimerfdClockId, TimerfdTimerFlags};

use crate::time::{Timer, Uptime};

/// The fencing deadline of a singleton, as its supervisor sees it. The agent extends it through a file whenever the servers renew the
/// lease.
pub(super) struct Fence {
    path: PathBuf,
    until: Uptime,
    timer: Timer,
}

impl Fence {
    /// Creates a fence with the deadline `until`, or with the one in the file at `path` if that is later.
    pub(super) fn new(path: PathBuf, until: Uptime) -> io::Result<Self> {
        let mut fence = Self { path, until, timer: Timer::new(TimerfdClockId::Boottime)? };
        fence.update();
        Ok(fence)
    }

    /// True if the deadline has passed.
    pub(super) fn is_expired(&mut self) -> bool {
        if Uptime::now() >= self.until {
            self.update();
        }
        Uptime::now() >= self.until
    }

    /// Waits until the deadline has passed. It reads the file only when the known deadline is reached.
    pub(super) async fn expired(&mut self) -> io::Result<()> {
        while !self.is_expired() {
            self.timer.set(TimerfdTimerFlags::ABSTIME, self.until.timespec())?;
            self.timer.fired().await?;
        }
        Ok(())
    }

    fn update(&mut self) {
        // A deadline that cannot be read is not extended, which is the safe side.
        self.until = self.until.max(read(&self.path).unwrap_or_default());
    }
}

/// Extends the deadline in the file at `path` to `until`.
///
/// The file is overwritten in place, so that a full disk does no harm. The number is written twice, so that a partial write is
/// noticed.
pub fn extend_deadline(path: &Path, until: Uptime) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path)?;
    let number = until.millis().to_le_bytes();
    file.write_all(&[number, number].concat())
}

fn read(path: &Path) -> Option<Uptime> {
    let mut bytes = [0; 16];
    std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut bytes)).ok()?;
    let (one, other) = bytes.split_at(8);
    let number = u64::from_le_bytes(one.try_into().ok()?);
    (one == other).then_some(Uptime::from_millis(number))
}

#[cfg(test)]
mod tests {
    use icefield_spec::Millis;

    use super::*;

    #[test]
    fn a_partially_written_deadline_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("fence");
        assert_eq!(read(&path), None);
        for until in [70_000, 5, u64::MAX].map(Uptime::from_millis) {
            extend_deadline(&path, until).unwrap();
            assert_eq!(read(&path), Some(until));
        }
        for junk in [&b""[..], &[7; 15], &[1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]] {
            std::fs::write(&path, junk).unwrap();
            assert_eq!(read(&path), None, "{junk:?}");
        }
    }

    #[tokio::test]
    async fn the_fence_expires_at_the_latest_deadline() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("fence");
        let start = Uptime::now();
        let mut fence = Fence::new(path.clone(), start + Millis::new(100)).unwrap();
        assert!(!Fence::new(path.clone(), start + Millis::new(3_600_000)).unwrap().is_expired());
        extend_deadline(&path, start + Millis::new(250)).unwrap();
        fence.expired().await.unwrap();
        assert!(Uptime::now() >= start + Millis::new(250));
        assert!(fence.is_expired());
        assert!(Fence::new(path, start).unwrap().is_expired(), "what is over is over from the start");
    }
}
