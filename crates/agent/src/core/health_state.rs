use std::time::Duration;

use icefield_api::ReplicaState;
use icefield_spec::Health;

use super::{Moment, Timings};
use crate::time::align_down;

/// The result of one health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CheckResult {
    Passed,
    /// The check has failed, for this reason.
    Failed(String),
}

/// The health of one process, as its health checks tell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HealthState {
    /// The moment at which this agent started or adopted the process.
    up_since: Moment,
    /// The time that the process had already run by then.
    ran_before: Duration,
    /// The moment at which it became healthy, if it is.
    healthy_since: Option<Moment>,
    /// True if it was ever healthy.
    was_healthy: bool,
    /// The number of failed checks in a row.
    failures: u32,
    /// The time of the next check; `None` while a result is awaited.
    next_check: Option<Moment>,
    last_check: Moment,
    /// The message of the last check, if that failed.
    last_failure: Option<String>,
    failed: bool,
}

impl HealthState {
    /// The shortest and the longest time between two checks before the first good one. In between, the gap is a tenth of the time
    /// since the start: a slow start costs few checks, and a fast one is noticed quickly.
    const FIRST_GAP: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

    pub(super) fn new(now: Moment, ran_before: Duration, was_healthy: bool) -> Self {
        Self {
            up_since: now,
            ran_before,
            healthy_since: was_healthy.then_some(now),
            was_healthy,
            failures: 0,
            next_check: Some(now),
            last_check: now,
            last_failure: None,
            failed: false,
        }
    }

    /// Returns how long the process has run.
    pub(super) fn age(&self, now: Moment) -> Duration {
        now.saturating_sub(self.up_since) + self.ran_before
    }

    pub(super) const fn state(&self) -> ReplicaState {
        match (self.failed, self.healthy_since) {
            (true, _) => ReplicaState::Unhealthy,
            (false, Some(_)) => ReplicaState::Healthy,
            (false, None) => ReplicaState::Running,
        }
    }

    pub(super) const fn was_healthy(&self) -> bool {
        self.was_healthy
    }

    pub(super) fn healthy_for(&self, now: Moment) -> Option<Duration> {
        self.healthy_since.map(|since| now.saturating_sub(since))
    }

    /// Returns the message of the last check, if that failed.
    pub(super) fn message(&self) -> Option<&str> {
        self.last_failure.as_deref()
    }

    /// Returns the time of the next check. Without a health check, the time at which the process counts as healthy.
    pub(super) fn due(&self, health: Option<&Health>, timings: &Timings) -> Option<Moment> {
        match health {
            _ if self.failed => None,
            Some(_) => self.next_check,
            None if self.healthy_since.is_some() => None,
            None => Some((self.up_since + timings.healthy_after).saturating_sub(self.ran_before)),
        }
    }

    /// Advances the time to `now`. Returns true if the health check must run now.
    pub(super) fn advance(&mut self, health: Option<&Health>, timings: &Timings, now: Moment) -> bool {
        if self.due(health, timings).is_none_or(|due| due > now) {
            return false;
        }
        if health.is_none() {
            self.set_healthy(now);
            return false;
        }
        self.next_check = None;
        self.last_check = now;
        true
    }

    /// True if the process has failed its health check for good, and must be ended.
    pub(super) const fn has_failed(&self) -> bool {
        self.failed
    }

    /// Records the result of a check. For a failed one, it returns the state of the process in words, else an empty text.
    pub(super) fn on_result(&mut self, result: CheckResult, health: &Health, now: Moment) -> String {
        let state = match result {
            CheckResult::Passed => {
                self.set_healthy(now);
                String::new()
            }
            CheckResult::Failed(message) => {
                self.failures = self.failures.saturating_add(1);
                let (failed, state) = if self.was_healthy {
                    (
                        self.failures >= health.threshold,
                        format!("unhealthy: {message}, {} times in a row", self.failures),
                    )
                } else {
                    (
                        self.age(now) >= health.grace.duration(),
                        format!("not healthy within {}: {message}", health.grace),
                    )
                };
                self.failed = failed;
                self.last_failure = Some(message);
                state
            }
        };
        self.next_check = Some(self.next(health, now).max(now));
        state
    }

    /// Records a good check of a process whose last one was good too, and returns the time of the next. Does nothing for any other.
    pub(super) fn pass_again(&mut self, health: &Health, now: Moment) -> Option<Moment> {
        if self.state() != ReplicaState::Healthy || self.last_failure.is_some() {
            return None;
        }
        self.on_result(CheckResult::Passed, health, now);
        self.next_check
    }

    /// Returns the time of the next check: soon after the last one at first, then once per interval.
    fn next(&self, health: &Health, now: Moment) -> Moment {
        let gap = self.gap(health, now);
        let interval = health.interval.duration();
        let latest = self.last_check + gap;
        if gap < interval { latest } else { align_down(latest, interval) }
    }

    fn gap(&self, health: &Health, now: Moment) -> Duration {
        let interval = health.interval.duration();
        if self.was_healthy {
            return interval;
        }
        let (shortest, longest) = Self::FIRST_GAP;
        (self.age(now) / 10).clamp(shortest, longest).min(interval)
    }

    fn set_healthy(&mut self, now: Moment) {
        self.healthy_since.get_or_insert(now);
        self.was_healthy = true;
        self.failures = 0;
        self.last_failure = None;
    }
}
