//! Clocks and timers: the machine's clocks, the timers of the kernel, and the alignment of periodic work.

mod alarm;
mod timer;
mod uptime;
mod wall_clock;

pub use alarm::Alarm;
pub(crate) use timer::Timer;
pub use uptime::Uptime;
pub use wall_clock::unix_time;

/// Waits for `event`, but no longer than `limit`. It is for callers that do the same in both cases.
pub async fn wait_at_most(limit: std::time::Duration, event: impl Future) {
    let _ = tokio::time::timeout(limit, event).await;
}
