//! Derives an error bound and a grade from chrony's responses.
//!
//! The bound is ClockBound's: |offset| + root dispersion + root delay / 2. Steps of the clock that chrony has not seen yet are
//! added to it.

use std::collections::BTreeMap;
use std::time::Duration;

use icefield_api::{ClockBound, ClockReport, ClockState};
use icefield_spec::{MAX_DRIFT_PPM, Nanos, Timestamp, clock_grade};

use crate::chrony::{Reading, Tracking};

/// The interval between measurements.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// The time for which the last estimate stays valid while chrony restarts.
const RESTART_GRACE: Duration = Duration::from_secs(30);
/// The time for which the clock's error bound must stay lower before a better accuracy grade is reported.
const SETTLING_TIME: Duration = Duration::from_secs(10);
/// The number of chrony updates after which a clock step is accounted for. The first may still use earlier samples.
const UPDATES_AFTER_STEP: u8 = 2;

/// A paired reading of the wall clock and the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockReading {
    /// The time since the Unix epoch.
    pub(crate) wall: Duration,
    /// The monotonic time just before that was read.
    pub(crate) monotonic: Duration,
    /// The latency of reading both clocks.
    pub(crate) read_latency: Duration,
}

impl ClockReading {
    /// Returns a lower bound on how far the wall clock was stepped since `before`.
    fn step_since(&self, before: &Self) -> Duration {
        (self.wall + before.monotonic)
            .abs_diff(before.wall + self.monotonic)
            .saturating_sub(self.read_latency + before.read_latency)
    }
}

/// Estimates the error bound of one clock over time.
#[derive(Debug, Default)]
pub(crate) struct Estimator {
    previous: Option<ClockReading>,
    /// Chrony's last estimate, with its monotonic time.
    last: Option<(Tracking, Duration)>,
    /// The sum of the steps that chrony may not know of, and the number of its updates that are still awaited.
    steps: (Duration, u8),
    /// The accuracy grades (rounded error bounds) observed so far, each with the time it was last seen.
    grades: BTreeMap<Nanos, ClockReading>,
    /// The time since which the clock has continuously had an accuracy grade (a rounded error bound).
    graded_since: Option<Duration>,
}

/// Returns the maximum drift within `time`.
fn drift(time: Duration) -> Duration {
    time.mul_f64(MAX_DRIFT_PPM as f64 / 1e6)
}

fn seconds(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds.abs()).unwrap_or(Duration::MAX).min(Nanos::MAX.duration())
}

fn timestamp(wall: Duration) -> Timestamp {
    Timestamp::EPOCH + wall.into()
}

impl Estimator {
    /// Updates the estimate with chrony's state, or with `None` if chrony did not respond.
    pub(crate) fn update(&mut self, reading: Option<Reading>, now: ClockReading) -> ClockReport {
        let state = match &reading {
            None => ClockState::NoDaemon,
            Some(reading) if reading.has_conflict => ClockState::Conflict,
            Some(Reading { tracking: None, .. }) => ClockState::Unsynchronised,
            Some(reading) if reading.has_source => ClockState::Synchronised,
            Some(_) => ClockState::Holdover,
        };
        let tracking = reading.and_then(|reading| reading.tracking);
        self.track_steps(tracking.as_ref(), now);
        self.last = match tracking {
            // The source that it followed may be the one that is wrong.
            _ if state == ClockState::Conflict => None,
            Some(tracking) => Some((tracking, now.monotonic)),
            None => self.last.take().filter(|(_, at)| now.monotonic.saturating_sub(*at) < RESTART_GRACE),
        };
        let mut report =
            ClockReport { at: timestamp(now.wall), state, source: None, bound: None, leap: false, receiver: None };
        let Some((tracking, at)) = self.last.clone() else {
            self.forget_grades();
            return report;
        };
        let age = now.monotonic.saturating_sub(at);
        let error = seconds(tracking.offset) + seconds(tracking.distance) + drift(age) + self.steps.0;
        // The bound grows between chrony's updates. The grade must not flap with it.
        let settling = (seconds(tracking.interval) * 2).clamp(SETTLING_TIME, Duration::from_secs(3_600));
        let graded = self.grade(error + drift(INTERVAL), settling, now);
        report.bound = Some(ClockBound {
            offset_ns: (tracking.offset * 1e9) as i64,
            error: error.into(),
            grade: graded.map(|(grade, _)| grade),
            since: graded.map_or(Timestamp::EPOCH, |(_, since)| timestamp(since)),
        });
        ClockReport { source: Some(tracking.source.into()), leap: tracking.leap, ..report }
    }

    fn track_steps(&mut self, tracking: Option<&Tracking>, now: ClockReading) {
        let last = self.last.as_ref().map(|(last, _)| last);
        if tracking.is_some_and(|tracking| last.is_none_or(|last| last.update != tracking.update)) {
            self.steps = if self.steps.1 > 1 { (self.steps.0, self.steps.1 - 1) } else { Default::default() };
        }
        let step = self.previous.replace(now).map_or(Duration::ZERO, |before| now.step_since(&before));
        // The kernel inserts an announced leap second by a step, after which the clock is right.
        let is_leap =
            last.is_some_and(|last| last.leap) && step.abs_diff(Duration::from_secs(1)) < Duration::from_millis(100);
        if !step.is_zero() && !is_leap {
            self.steps = ((self.steps.0 + step).min(Nanos::MAX.duration()), UPDATES_AFTER_STEP);
        }
    }

    /// Returns the worst grade within `settling`, and the time since when the clock has been no worse.
    fn grade(&mut self, error: Duration, settling: Duration, now: ClockReading) -> Option<(Nanos, Duration)> {
        let Some(grade) = clock_grade(error.into()) else {
            self.forget_grades();
            return None;
        };
        self.grades.insert(grade, now);
        let first = *self.graded_since.get_or_insert(now.wall);
        let is_recent = |had: &ClockReading| now.monotonic.saturating_sub(had.monotonic) < settling;
        let (worst, _) = self.grades.iter().rev().find(|(_, had)| is_recent(had))?;
        let worse = self.grades.iter().filter(|(grade, _)| *grade > worst);
        Some((*worst, worse.map(|(_, had)| had.wall + INTERVAL).max().unwrap_or(first)))
    }

    fn forget_grades(&mut self) {
        self.grades.clear();
        self.graded_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock that is measured every two seconds.
    #[derive(Default)]
    struct Sample {
        estimator: Estimator,
        seconds: u64,
        stepped: i64,
        leap: bool,
    }

    impl Sample {
        fn take(&mut self, reading: Option<Reading>) -> ClockReport {
            self.seconds += 2;
            let wall = Duration::from_secs((1_000 + self.seconds).saturating_add_signed(self.stepped));
            let now = ClockReading {
                wall,
                monotonic: Duration::from_secs(self.seconds),
                read_latency: Duration::from_micros(1),
            };
            self.estimator.update(reading, now)
        }

        /// Returns the grade after an update with an offset and a distance of `micros` each.
        fn grade(&mut self, micros: f64) -> String {
            let update = [self.seconds as u8; 12];
            let seconds = micros / 1e6;
            let tracking =
                Tracking { offset: -seconds, distance: seconds, update, leap: self.leap, ..Tracking::default() };
            let report = self.take(Some(Reading { tracking: Some(tracking), has_source: true, has_conflict: false }));
            report.grade().map_or_else(|| "none".into(), |grade| grade.to_string())
        }
    }

    #[test]
    fn a_grade_gets_worse_at_once_and_better_after_a_while() {
        let mut clock = Sample::default();
        let grades = [400.0, 600.0, 40.0, 40.0, 40.0, 40.0, 40.0].map(|micros| clock.grade(micros));
        assert_eq!(grades, ["1ms", "2ms", "2ms", "2ms", "2ms", "2ms", "100us"]);
        let report = clock.take(None);
        let known = [1_005_999, 1_006_000].map(|millis| report.error_at(Timestamp::from_millis(millis)).is_some());
        assert_eq!(known, [false, true], "the better grade says nothing of the time before");
    }

    #[test]
    fn the_bound_survives_a_chrony_restart_but_not_an_outage() {
        let mut clock = Sample::default();
        clock.grade(100.0);
        let errors: Vec<_> = (0..15).map(|_| clock.take(None).bound.map(|bound| bound.error.rounded())).collect();
        assert_eq!([&errors[0], &errors[13], &errors[14]], [&Some("210us".into()), &Some("340us".into()), &None]);
    }

    #[test]
    fn conflicting_sources_withdraw_the_bound_immediately() {
        let mut clock = Sample::default();
        clock.grade(100.0);
        let report =
            clock.take(Some(Reading { tracking: Some(Tracking::default()), has_source: false, has_conflict: true }));
        assert_eq!((report.state, report.bound), (ClockState::Conflict, None));
    }

    #[test]
    fn a_step_counts_until_chrony_has_seen_it() {
        let mut clock = Sample::default();
        clock.grade(100.0);
        clock.stepped = -1;
        assert_eq!(clock.grade(100.0), "2s");
        assert_eq!([(); 6].map(|()| clock.grade(100.0)), ["2s", "2s", "2s", "2s", "2s", "500us"]);
    }

    #[test]
    fn an_announced_leap_second_is_no_error() {
        let mut clock = Sample { leap: true, ..Sample::default() };
        clock.grade(100.0);
        clock.stepped = -1;
        clock.leap = false;
        assert_eq!(clock.grade(100.0), "500us");
    }

    #[test]
    fn absurd_numbers_give_no_grade() {
        assert_eq!(Sample::default().grade(1e40), "none");
    }
}
