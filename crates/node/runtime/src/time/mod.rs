//! Clocks and timers: the machine's clocks, the timers of the kernel, and the alignment of periodic work.

mod alarm;
mod align;
mod timer;
mod uptime;
mod wall_clock;

pub use alarm::Alarm;
pub use align::align_down;
pub(crate) use timer::Timer;
pub use uptime::Uptime;
pub use wall_clock::unix_time;

/// A monotonic timestamp: the duration since an arbitrary epoch.
pub type Moment = std::time::Duration;

/// Waits for `event`, but no longer than `limit`. It is for callers that do the same in both cases.
pub async fn wait_at_most(limit: std::time::Duration, event: impl Future) {
    let _ = tokio::time::timeout(limit, event).await;
}
