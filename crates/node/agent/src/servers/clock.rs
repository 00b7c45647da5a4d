use std::time::Duration;

use icefield_api::{ClockReport, ServerTime};
use icefield_clock::RateMonitor;
use tokio::sync::watch;
use tokio::time::Instant;

/// The age at which an unchanged measurement is reported again, as a duration and in heartbeats. A full report costs the servers far more
/// than a keepalive.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
const REFRESH_HEARTBEATS: u32 = 20;

/// Tracks the clock measurements that heartbeats report.
#[derive(Debug)]
pub(super) struct ClockReporter {
    measured: watch::Receiver<Option<ClockReport>>,
    rate: RateMonitor,
    monotonic_epoch: Instant,
    /// The last report, and when it was sent.
    reported: (Option<ClockReport>, Option<i32>),
    reported_at: Instant,
}

impl ClockReporter {
    pub(super) fn new(measured: watch::Receiver<Option<ClockReport>>) -> Self {
        let now = Instant::now();
        Self { measured, rate: RateMonitor::default(), monotonic_epoch: now, reported: (None, None), reported_at: now }
    }

    /// Records the server timestamp from a heartbeat response. `sent` is the request's send time.
    pub(super) fn record_response(&mut self, sent: Instant, time: ServerTime) {
        self.rate.record(sent - self.monotonic_epoch, self.monotonic_epoch.elapsed(), time);
    }

    /// Returns true if the servers need a new report. `interval` is the time between heartbeats.
    pub(super) fn is_due(&self, interval: Duration) -> bool {
        let measured = self.measured.borrow();
        let (reported, ppm) = &self.reported;
        let has_bound = measured.as_ref().is_some_and(|measured| measured.bound.is_some());
        !ClockReport::are_equivalent(measured.as_ref(), reported.as_ref())
            || self.rate.runaway_ppm() != *ppm
            || has_bound && self.reported_at.elapsed() >= REFRESH_INTERVAL.max(interval * REFRESH_HEARTBEATS)
    }

    /// Returns the newest measurement, and the drift rate if it is excessive. Marks both as reported.
    pub(super) fn take(&mut self) -> (Option<ClockReport>, Option<i32>) {
        self.reported = (self.measured.borrow().clone(), self.rate.runaway_ppm());
        self.reported_at = Instant::now();
        self.reported.clone()
    }
}
