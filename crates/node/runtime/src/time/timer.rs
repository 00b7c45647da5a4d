use std::io;
use std::os::fd::OwnedFd;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// An async `timerfd`.
#[derive(Debug)]
pub(crate) struct Timer(AsyncFd<OwnedFd>);

impl Timer {
    /// Creates a timer that uses this clock.
    pub(crate) fn new(clock: TimerfdClockId) -> io::Result<Self> {
        let timer = timerfd_create(clock, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        #[expect(deprecated, reason = "sound for an OwnedFd, which stays what it is; the replacement is unsafe")]
        let timer = AsyncFd::with_interest(timer, Interest::READABLE)?;
        Ok(Self(timer))
    }

    /// Arms the timer to fire once, replacing any previous deadline. A zero `value` disarms it.
    pub(crate) fn set(&self, flags: TimerfdTimerFlags, value: Timespec) -> io::Result<()> {
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value: value };
        timerfd_settime(&self.0, flags, &once)?;
        Ok(())
    }

    /// Waits until the timer has fired. That may still be because of a previous setting.
    pub(crate) async fn fired(&self) -> io::Result<()> {
        // The timer is never read: setting it again is enough to make it fire again.
        self.0.readable().await?.clear_ready();
        Ok(())
    }
}
