use std::time::Duration;

use icefield_api::ReplicaState;
use icefield_spec::{Health, Unit};

use super::Timings;
use crate::{Moment, align_down};

/// The result of one health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckResult {
    /// The check has passed.
    Passed,
    /// The check has failed, for this reason.
    Failed(String),
}

/// The purpose of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckKind {
    /// Decides whether the replica gets traffic.
    Readiness,
    /// Decides whether the replica is restarted.
    Liveness,
    /// Decides whether a ready replica gets traffic, or is a standby.
    Active,
}

/// The checks of one process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Checks {
    pub(crate) readiness: HealthState,
    pub(crate) liveness: HealthState,
    active: HealthState,
}

impl Checks {
    /// Creates the checks of a process that has run for `prior_uptime` under earlier agents.
    pub(crate) fn new(now: Moment, prior_uptime: Duration, was_healthy: bool) -> Self {
        Self {
            readiness: HealthState::new(now, prior_uptime, was_healthy),
            // With its grace used up, a single failure would kill an adopted process that is alive but not ready.
            liveness: HealthState::new(now, Duration::ZERO, was_healthy),
            active: HealthState::new(now, prior_uptime, false),
        }
    }

    pub(crate) const fn get_mut(&mut self, kind: CheckKind) -> &mut HealthState {
        match kind {
            CheckKind::Readiness => &mut self.readiness,
            CheckKind::Liveness => &mut self.liveness,
            CheckKind::Active => &mut self.active,
        }
    }

    /// Returns the time at which [`Self::advance`] has something to do.
    pub(crate) fn due(&self, unit: &Unit, timings: &Timings) -> Option<Moment> {
        let liveness = unit.liveness.as_ref().and(self.liveness.next_check);
        let active = unit.active.as_ref().and(self.active.next_check);
        let readiness = self.readiness.due(unit.readiness(), timings).filter(|_| self.has_started(unit));
        [liveness, active, readiness].into_iter().flatten().min()
    }

    /// Advances the time to `now`, and returns a check that must run now.
    pub(crate) fn advance<'a>(
        &mut self,
        unit: &'a Unit,
        timings: &Timings,
        now: Moment,
    ) -> Option<(CheckKind, &'a Health)> {
        if self.has_started(unit) && self.readiness.advance(unit.readiness(), timings, now) {
            return Some((CheckKind::Readiness, unit.readiness()?));
        }
        if let Some(active) = &unit.active
            && self.active.advance(Some(active), timings, now)
        {
            return Some((CheckKind::Active, active));
        }
        let liveness = unit.liveness.as_ref()?;
        self.liveness.advance(Some(liveness), timings, now).then_some((CheckKind::Liveness, liveness))
    }

    /// Returns the verdict of the `active` check, once it has run.
    pub(crate) const fn is_active(&self) -> Option<bool> {
        let has_run = self.active.was_healthy || self.active.last_failure.is_some();
        if has_run { Some(self.active.healthy_since.is_some()) } else { None }
    }

    /// A process is not ready before its liveness check has passed once, or a rollout would accept one that is about to be killed.
    /// Nor is it ready before its role is known, or a standby could get traffic.
    const fn has_started(&self, unit: &Unit) -> bool {
        (unit.liveness.is_none() || self.liveness.was_healthy) && (unit.active.is_none() || self.is_active().is_some())
    }
}

/// The state of one of a process's checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HealthState {
    /// The time at which this agent started or adopted the process.
    up_since: Moment,
    /// The process's uptime when it was adopted.
    prior_uptime: Duration,
    /// The time at which the process became healthy; `None` while it is unhealthy.
    healthy_since: Option<Moment>,
    /// True if the process has ever been healthy.
    was_healthy: bool,
    /// The number of consecutive failed checks.
    failures: u32,
    /// The time of the next check; `None` while a result is awaited.
    next_check: Option<Moment>,
    last_check: Moment,
    /// The message of the last check, if that failed.
    last_failure: Option<String>,
    /// True after too many failures, or after the grace period, until the check passes.
    failed: bool,
    /// True if a check has failed after [`Self::ORDINARY_START`].
    is_slow: bool,
}

impl HealthState {
    /// The minimum and maximum probe interval until the first success. Within these bounds it is a tenth of the uptime, so a slow start
    /// costs few probes, and a fast one is detected quickly.
    const STARTUP_PROBE_INTERVAL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
    /// The lower maximum for probes that start no process. Requests may be waiting for the replica.
    const MAX_NETWORK_PROBE_INTERVAL: Duration = Duration::from_millis(100);
    /// The time that a program may take to start without anyone wondering why.
    const ORDINARY_START: Duration = Duration::from_secs(3);

    fn new(now: Moment, prior_uptime: Duration, was_healthy: bool) -> Self {
        Self {
            up_since: now,
            prior_uptime,
            healthy_since: was_healthy.then_some(now),
            was_healthy,
            failures: 0,
            next_check: Some(now),
            last_check: now,
            last_failure: None,
            failed: false,
            is_slow: false,
        }
    }

    /// Returns the process's uptime.
    pub(crate) fn age(&self, now: Moment) -> Duration {
        now.saturating_sub(self.up_since) + self.prior_uptime
    }

    pub(crate) const fn state(&self) -> ReplicaState {
        match (self.failed, self.healthy_since) {
            (true, _) => ReplicaState::Unhealthy,
            (false, Some(_)) => ReplicaState::Healthy,
            (false, None) => ReplicaState::Running,
        }
    }

    pub(crate) const fn was_healthy(&self) -> bool {
        self.was_healthy
    }

    pub(crate) fn healthy_for(&self, now: Moment) -> Option<Duration> {
        self.healthy_since.map(|since| now.saturating_sub(since))
    }

    /// Returns the message of the last check, if that failed.
    pub(crate) fn message(&self) -> Option<&str> {
        self.last_failure.as_deref()
    }

    /// Like [`Self::message`], but not in the first seconds of a start. Nearly every program fails its first checks, and users would take
    /// that for an error.
    pub(crate) fn complaint(&self) -> Option<&str> {
        self.message().filter(|_| self.was_healthy || self.failed || self.is_slow)
    }

    /// Returns the time of the next check. Without a health check, the time at which the process counts as healthy.
    fn due(&self, health: Option<&Health>, timings: &Timings) -> Option<Moment> {
        match health {
            Some(_) => self.next_check,
            None if self.healthy_since.is_some() => None,
            None => Some((self.up_since + timings.healthy_after).saturating_sub(self.prior_uptime)),
        }
    }

    /// Advances the time to `now`. Returns true if the health check must run now.
    fn advance(&mut self, health: Option<&Health>, timings: &Timings, now: Moment) -> bool {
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

    pub(crate) const fn has_failed(&self) -> bool {
        self.failed
    }

    /// Describes how the check has failed, if it has.
    pub(crate) fn failure(&self, health: &Health) -> Option<String> {
        let message = self.message()?;
        self.failed.then(|| match self.was_healthy {
            true => format!("failed {} times in a row: {message}", self.failures),
            false => format!("did not pass within {}: {message}", health.grace),
        })
    }

    /// Records the result of a check.
    pub(crate) fn on_result(&mut self, result: CheckResult, health: &Health, now: Moment) {
        match result {
            CheckResult::Passed => self.set_healthy(now),
            CheckResult::Failed(message) => {
                self.failures = self.failures.saturating_add(1);
                self.failed = match self.was_healthy {
                    true => self.failures >= health.threshold,
                    false => self.age(now) >= health.grace.duration(),
                };
                if self.failed {
                    self.healthy_since = None;
                }
                self.is_slow = self.age(now) >= Self::ORDINARY_START;
                self.last_failure = Some(message);
            }
        }
        self.next_check = Some(self.next(health, now).max(now));
    }

    /// Records a consecutive successful probe, and returns the time of the next one. Does nothing unless the previous probe passed too.
    pub(crate) fn record_repeat_pass(&mut self, health: &Health, now: Moment) -> Option<Moment> {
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
        if self.was_healthy || self.failed {
            return interval;
        }
        let (shortest, longest) = Self::STARTUP_PROBE_INTERVAL;
        let longest = if health.probe.port().is_some() { Self::MAX_NETWORK_PROBE_INTERVAL } else { longest };
        (self.age(now) / 10).clamp(shortest, longest).min(interval)
    }

    fn set_healthy(&mut self, now: Moment) {
        self.healthy_since.get_or_insert(now);
        self.was_healthy = true;
        self.failures = 0;
        self.failed = false;
        self.last_failure = None;
    }
}
