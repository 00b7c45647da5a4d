use std::io;
use std::time::Duration;

use rustix::time::{TimerfdClockId, TimerfdTimerFlags, Timespec};
use tokio::time::{Instant, sleep_until};

use super::Timer;

/// A timerfd-based sleep for the agent's periodic work.
///
/// The tokio runtime keeps its own timers in slots, and wakes up twice for one that is half a second away: when its slot is due,
/// and when the timer itself is. That would cause one in four wake-ups of an idle agent.
#[derive(Debug)]
pub struct Alarm {
    timer: Timer,
    /// The deadline for which the timer is armed.
    set: Option<Instant>,
}

impl Alarm {
    /// Creates a disarmed alarm.
    pub fn new() -> io::Result<Self> {
        Ok(Self { timer: Timer::new(TimerfdClockId::Monotonic)?, set: None })
    }

    /// Sleeps until `moment`. It is cancel-safe.
    pub async fn at(&mut self, moment: Instant) {
        while Instant::now() < moment {
            if self.wait(moment).await.is_err() {
                sleep_until(moment).await;
            }
        }
    }

    /// Waits for the timer, which may still fire because of an earlier setting.
    async fn wait(&mut self, moment: Instant) -> io::Result<()> {
        if self.set != Some(moment) {
            self.set = None;
            self.fire_after(moment - Instant::now())?;
            self.set = Some(moment);
        }
        self.timer.fired().await
    }

    fn fire_after(&self, time: Duration) -> io::Result<()> {
        // Zero would disarm the timer.
        let time = time.max(Duration::from_nanos(1));
        self.timer.set(TimerfdTimerFlags::empty(), Timespec::try_from(time).map_err(io::Error::other)?)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn alarms_fire_in_any_order_of_scheduling() {
        let mut alarm = Alarm::new().unwrap();
        let start = Instant::now();
        alarm.at(start).await;
        alarm.at(start + 30 * MS).await;
        assert!(start.elapsed() >= 30 * MS);
        assert!(timeout(20 * MS, alarm.at(start + 3_600_000 * MS)).await.is_err(), "given up");
        let earlier = Instant::now() + 20 * MS;
        timeout(60_000 * MS, alarm.at(earlier)).await.expect("an earlier one after that");
        assert!(Instant::now() >= earlier);
        // The timer fires for a time that nobody waits for any more.
        let _ = timeout(Duration::ZERO, alarm.at(Instant::now() + 50 * MS)).await;
        tokio::time::sleep(60 * MS).await;
        let later = Instant::now() + 100 * MS;
        alarm.at(later).await;
        assert!(Instant::now() >= later);
    }
}
