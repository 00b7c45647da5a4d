use icefield_runtime::time::Uptime;
use icefield_spec::{Millis, Timestamp};
use serde::{Deserialize, Serialize};

/// The current time, in a form that is still useful after a reboot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Clock {
    /// The wall-clock time.
    pub(super) wall: Timestamp,
    /// The machine's boot ID.
    pub(super) boot: String,
    /// The time since boot.
    pub(super) uptime: Uptime,
}

/// A deadline that survives a reboot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Deadline {
    /// The machine's boot ID when this was set. With another boot ID, `wall` counts instead of `uptime`.
    boot: String,
    /// The time since boot.
    uptime: Uptime,
    /// The same deadline in wall-clock time.
    wall: Timestamp,
}

impl Deadline {
    /// Returns the deadline that is `duration` from now.
    pub(super) fn from_now(clock: &Clock, duration: Millis) -> Self {
        Self { boot: clock.boot.clone(), uptime: clock.uptime + duration, wall: clock.wall + duration }
    }

    /// Returns the remaining time.
    pub(super) fn remaining(&self, clock: &Clock) -> Millis {
        if self.boot == clock.boot { self.uptime - clock.uptime } else { self.wall - clock.wall }
    }
}
