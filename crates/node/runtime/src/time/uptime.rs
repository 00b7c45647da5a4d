use std::ops::{Add, Sub};

use icefield_spec::Millis;
use rustix::time::{ClockId, Timespec, clock_gettime};
use serde::{Deserialize, Serialize};

/// A point in time, in milliseconds since boot, including time spent suspended (`CLOCK_BOOTTIME`). It serializes as that number.
///
/// Leases use this clock, because it cannot be set. It resets on reboot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Uptime(u64);

impl Uptime {
    /// The time of boot. It also means "never" where the latest of several times counts.
    pub const START: Self = Self(0);

    /// Returns the current time.
    pub fn now() -> Self {
        let now = clock_gettime(ClockId::Boottime);
        let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
        Self(seconds.saturating_mul(1_000).saturating_add(u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000))
    }

    /// Creates a time from the milliseconds since boot.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Returns the milliseconds since boot.
    pub const fn millis(self) -> u64 {
        self.0
    }

    /// Returns this time for a timer that uses `CLOCK_BOOTTIME`.
    pub(crate) fn timespec(self) -> Timespec {
        Timespec {
            tv_sec: i64::try_from(self.0 / 1_000).unwrap_or(i64::MAX),
            tv_nsec: i64::try_from(self.0 % 1_000).unwrap_or(0) * 1_000_000,
        }
    }
}

impl Add<Millis> for Uptime {
    type Output = Self;

    fn add(self, duration: Millis) -> Self {
        Self(self.0.saturating_add(duration.get()))
    }
}

/// Saturates at zero.
impl Sub for Uptime {
    type Output = Millis;

    fn sub(self, earlier: Self) -> Millis {
        Millis::new(self.0.saturating_sub(earlier.0))
    }
}
