//! Per-replica statistics: latency, failures and the retry budget.

use std::time::{Duration, Instant};

use icefield_backoff::Backoff;

/// The decay time constant of the peak latency, in seconds.
const PEAK_DECAY_SECS: f32 = 2.0;
/// The time constant, in seconds, with which the baseline adapts to a higher latency.
const BASELINE_DECAY_SECS: f32 = 300.0;
/// The latency in seconds below which differences are noise.
const LATENCY_FLOOR: f32 = 0.001;
/// The latency that a failure counts as. Otherwise a replica that fails fast would attract all requests.
const FAILURE_PENALTY: f32 = 0.1;
/// The number of consecutive failures that make an outlier.
const OUTLIER_THRESHOLD: u32 = 5;
/// The initial and maximum ejection time. It doubles with each ejection until a request succeeds.
const EJECTION_TIME: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// The time in which a new replica ramps up to its full share of traffic.
const SLOW_START: Duration = Duration::from_secs(15);
/// The retry budget: tokens earned per request, tokens earned per second, and the maximum balance.
const RETRY_BUDGET: (f32, f32, f32) = (0.2, 10.0, 200.0);

pub(crate) struct ReplicaStats {
    /// The peak EWMA of the latency (as in Finagle): it jumps up immediately, and decays with time. All latencies are in seconds.
    peak: f32,
    measured: Instant,
    /// The average of the last few latencies, and its value without overload; `None` before the first response.
    averages: Option<(f32, f32)>,
    failures: u32,
    ejections_in_a_row: u32,
    pub(crate) ejected_until: Option<Instant>,
    /// The time at which the replica was discovered; `None` if it was known at startup.
    added_at: Option<Instant>,
    retries: f32,
    refilled: Instant,
}

impl ReplicaStats {
    pub(crate) fn new(now: Instant, is_new: bool) -> Self {
        Self {
            peak: 0.0,
            measured: now,
            averages: None,
            failures: 0,
            ejections_in_a_row: 0,
            ejected_until: None,
            added_at: is_new.then_some(now),
            retries: RETRY_BUDGET.2,
            refilled: now,
        }
    }

    /// Returns the expected latency in seconds.
    pub(crate) fn latency(&self, now: Instant) -> f32 {
        self.peak * self.decay_factor(now) + LATENCY_FLOOR
    }

    fn decay_factor(&self, now: Instant) -> f32 {
        (-now.saturating_duration_since(self.measured).as_secs_f32() / PEAK_DECAY_SECS).exp()
    }

    /// Returns the fraction of its traffic share that the replica gets during slow start, from 0.1 to 1.
    pub(crate) fn slow_start_factor(&self, now: Instant) -> f32 {
        let age = |added_at| now.saturating_duration_since(added_at).div_duration_f32(SLOW_START);
        self.added_at.map_or(1.0, age).clamp(0.1, 1.0)
    }

    /// Returns the fraction of requests that should spill over to another zone: zero until latency is twice the baseline.
    pub(crate) fn spillover_ratio(&self) -> f32 {
        self.averages.map_or(0.0, |(recent, usual)| (1.0 - (2.0 * usual + LATENCY_FLOOR) / recent).max(0.0))
    }

    pub(crate) fn add_success(&mut self, latency: Duration, now: Instant) {
        let latency = latency.as_secs_f32();
        let pause = now.saturating_duration_since(self.measured).as_secs_f32();
        let (recent, usual) = self.averages.unwrap_or((latency, latency));
        let recent = recent + (latency - recent) / 16.0;
        self.averages = Some((recent, recent.min(usual + (recent - usual) * (pause / BASELINE_DECAY_SECS).min(1.0))));
        self.failures = 0;
        self.ejections_in_a_row = 0;
        self.add_latency(latency, now);
    }

    /// Records a failure. Returns true if the replica is an outlier now.
    pub(crate) fn add_failure(&mut self, latency: Duration, now: Instant) -> bool {
        self.add_latency(latency.as_secs_f32().max(FAILURE_PENALTY), now);
        self.failures = self.failures.saturating_add(1);
        self.failures >= OUTLIER_THRESHOLD
    }

    /// Records a cancelled request. It does not count as a failure, because a client can cancel at any time.
    pub(crate) fn add_abandoned(&mut self, waited: Duration, now: Instant) {
        self.add_latency(waited.as_secs_f32().max(self.latency(now) - LATENCY_FLOOR), now);
    }

    fn add_latency(&mut self, latency: f32, now: Instant) {
        self.peak = latency.max(latency + (self.peak - latency) * self.decay_factor(now));
        self.measured = now;
        self.retries = (self.retries + RETRY_BUDGET.0).min(RETRY_BUDGET.2);
    }

    /// Starts an ejection. Returns false if there is one already.
    pub(crate) fn eject(&mut self, now: Instant) -> bool {
        let is_first = self.ejected_until.is_none();
        if is_first {
            self.ejected_until = Some(now + EJECTION_TIME.exact_delay(self.ejections_in_a_row));
            self.ejections_in_a_row += 1;
        }
        is_first
    }

    /// Takes a token from the retry budget, and returns false if it is empty. The budget keeps retries from amplifying an overload.
    pub(crate) fn take_retry(&mut self, now: Instant) -> bool {
        let pause = now.saturating_duration_since(std::mem::replace(&mut self.refilled, now));
        self.retries = (self.retries + RETRY_BUDGET.1 * pause.as_secs_f32()).min(RETRY_BUDGET.2);
        let may = self.retries >= 1.0;
        self.retries -= f32::from(u8::from(may));
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_latency_peak_counts_immediately_and_decays() {
        let start = Instant::now();
        let mut stats = ReplicaStats::new(start, false);
        stats.add_success(500 * MS, start);
        stats.add_success(MS, start + MS);
        assert!(stats.latency(start + MS) > 0.49 && stats.latency(start + 20_000 * MS) < 0.002);
    }

    #[test]
    fn each_ejection_without_a_success_is_twice_as_long() {
        let now = Instant::now();
        let mut stats = ReplicaStats::new(now, false);
        assert_eq!([0; 6].map(|_| stats.add_failure(MS, now)), [false, false, false, false, true, true]);
        let eject = |stats: &mut ReplicaStats| {
            assert!(stats.eject(now) && !stats.eject(now));
            (stats.ejected_until.take().unwrap() - now).as_secs()
        };
        assert_eq!([0; 8].map(|_| eject(&mut stats)), [1, 2, 4, 8, 16, 32, 60, 60]);
        stats.add_success(MS, now);
        assert_eq!(eject(&mut stats), 1);
    }

    #[test]
    fn a_replica_that_always_fails_causes_a_fifth_more_requests() {
        let now = Instant::now();
        let mut stats = ReplicaStats::new(now, false);
        let mut retries = 0;
        for _ in 0..10_000 {
            stats.add_failure(MS, now);
            retries += usize::from(stats.take_retry(now));
        }
        assert!((2_150..=2_200).contains(&retries), "{retries}");
    }
}
