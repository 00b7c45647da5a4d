use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use icefield_api::ServerTime;
use icefield_clock::ClockMeter;
use icefield_raft::Group;
use icefield_spec::{Timestamp, clock_grade};
use tokio::time::Instant;

/// A monotonic clock, anchored to the wall clock at startup.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    wall: Timestamp,
    start: Instant,
    /// An ID that distinguishes this clock across servers and restarts.
    id: u32,
}

impl Clock {
    /// Starts a clock at the current wall-clock time.
    pub fn start() -> Self {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { id: wall.subsec_nanos(), ..Self::at(Timestamp::EPOCH + wall.into()) }
    }

    /// Starts a clock that shows `wall` now.
    pub fn at(wall: Timestamp) -> Self {
        Self { wall, start: Instant::now(), id: 0 }
    }

    /// Returns the time.
    pub fn now(&self) -> Timestamp {
        self.wall + self.start.elapsed().into()
    }

    /// Waits until the system clock has been stepped by more than a minute since startup, which this clock cannot follow.
    pub async fn wait_for_step(self) {
        const MAX_OFFSET: Duration = Duration::from_secs(60);
        while self.offset() <= MAX_OFFSET {
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    }

    /// Returns the absolute difference from the machine's clock.
    fn offset(&self) -> Duration {
        let own = self.now();
        let machine = Self::start().now();
        (own - machine).max(machine - own).duration()
    }

    /// Returns the time for an agent, which compares the rate of its own clock with it.
    pub(crate) fn reading(&self) -> ServerTime {
        ServerTime { clock: self.id, now: self.now() }
    }

    /// Reports chrony's clock error bound to the Raft group until cancelled, so that event timestamps carry it.
    pub(crate) async fn report_error(self, chrony: SocketAddr, group: Arc<Group>) {
        /// The error from counting whole milliseconds, and from drifting until the next measurement.
        const ROUNDING: Duration = Duration::from_millis(2);
        let mut meter = ClockMeter::new(chrony);
        loop {
            let report = meter.measure().await;
            let apart = self.offset() + ROUNDING;
            group.set_clock_error(report.bound.and_then(|bound| clock_grade((bound.error.duration() + apart).into())));
            tokio::time::sleep(ClockMeter::INTERVAL).await;
        }
    }
}
