use std::sync::Arc;
use std::time::Duration;

use icefield_api::{Exit, ReplicaState};
use icefield_plan::Incarnation;
use icefield_spec::{Millis, RestartPolicy, Revision, Unit};

use super::backoff::Backoff;
use super::crash_loop::CrashLoop;
use super::health_state::Checks;
use super::{CheckKind, Event, InitialState, Timings};
use crate::Moment;

/// The state machine of one replica.
///
/// ```text
/// Down ──start──▶ Starting ──started──▶ Up ──stop──▶ Stopping ──exited──▶ Down
///   ▲                 │ not started,     │ exited
///   │                 │ or stopped       │
///   └─────────────────┴──────────────────┘
/// ```
#[derive(Debug, Clone)]
pub(crate) struct Replica {
    /// The revision, ports and volumes of the current or last process; `None` if they were not recorded.
    pub(crate) incarnation: Option<Incarnation>,
    /// The unit of that revision; `None` if it was adopted and no node config has had it since.
    pub(crate) unit: Option<Arc<Unit>>,
    pub(crate) phase: Phase,
    pub(crate) restarts: u32,
    /// The revision, ports and volumes to start with once the replica is unblocked; `None` if it is not blocked.
    pub(crate) waiting_for: Option<Incarnation>,
    /// True if a file with `reload = restart()` has changed since the process started.
    pub(crate) needs_reload: bool,
    /// See [`icefield_api::ReplicaReport::cannot_start`].
    pub(crate) cannot_start: bool,
    /// The grace period between the stop signal and SIGKILL.
    grace: Millis,
    /// The drain period: the time that the process keeps running after its removal from service discovery.
    drain: Millis,
    /// The end of the drain period; `None` unless the replica is draining.
    drained_at: Option<Moment>,
    backoff: Backoff,
    crash_loop: CrashLoop,
    /// The restart policy of the incarnation; see [`Self::apply_restart_policy`].
    policy: RestartPolicy,
    /// The exit reason of the last process, or the error that kept it from starting.
    last_exit: Option<String>,
    /// True if the last process exited by itself with status 0.
    exited_cleanly: bool,
    /// The progress of a job, which runs only once. `None` for a job that has not begun, and for all other replicas.
    job: Option<JobProgress>,
    /// The last reported state and its transition time.
    reported: (ReplicaState, Moment),
}

/// The progress of a job, which runs only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JobProgress {
    /// Its directory exists without usable records, so it may have run already. This means nothing for replicas that are not jobs.
    Unknown,
    /// A process was started, or may have been.
    Started,
    /// The job has finished, or could not be started.
    Done(Exit),
}

#[derive(Debug, Clone)]
pub(crate) enum Phase {
    /// No process runs, and none is being started.
    Down {
        /// The time to start the next process; `None` if the job has finished, the replica cannot run on this agent, or it has reached its
        /// restart limit.
        due: Option<Moment>,
        failed: bool,
    },
    Starting {
        /// The time to retry cancelling this start; `None` unless it is being cancelled.
        retry_cancel_at: Option<Moment>,
    },
    Up {
        pid: u32,
        checks: Box<Checks>,
    },
    Stopping {
        pid: u32,
        /// The time to send SIGKILL.
        kill_at: Moment,
        /// `None` for a regular stop. If the process is stopped because it failed: true if it was healthy before.
        failed: Option<bool>,
    },
}

impl Replica {
    pub(crate) fn new(now: Moment) -> Self {
        Self {
            incarnation: None,
            unit: None,
            phase: Phase::Down { due: Some(now), failed: false },
            restarts: 0,
            waiting_for: None,
            needs_reload: false,
            cannot_start: false,
            grace: Unit::default_stop_grace(),
            drain: Millis::new(0),
            drained_at: None,
            backoff: Backoff::default(),
            crash_loop: CrashLoop::default(),
            policy: RestartPolicy::default(),
            last_exit: None,
            exited_cleanly: false,
            job: None,
            reported: (ReplicaState::Starting, now),
        }
    }

    pub(crate) fn from_initial_state(found: InitialState, now: Moment) -> Self {
        let crashes = match &found {
            InitialState::Starting { failures, .. } | InitialState::Exited { failures, .. } => *failures,
            InitialState::Running { .. } | InitialState::Rebooted { .. } | InitialState::NoRecord => 0,
        };
        let new = Self { crash_loop: CrashLoop::from_failure_count(crashes), ..Self::new(now) };
        match found {
            InitialState::NoRecord => Self { job: Some(JobProgress::Unknown), ..new },
            InitialState::Running {
                incarnation,
                grace,
                drain,
                restarts,
                failures,
                pid,
                ran_for,
                was_healthy,
                once,
            } => {
                let phase = Phase::Up { pid, checks: Checks::new(now, ran_for, was_healthy).into() };
                let job = once.then_some(JobProgress::Started);
                let backoff = Backoff::from_failure_count(failures);
                Self { incarnation: Some(incarnation), phase, restarts, backoff, grace, drain, job, ..new }
            }
            InitialState::Starting { incarnation, grace, drain, restarts, failures } => {
                let phase = Phase::Starting { retry_cancel_at: None };
                let backoff = Backoff::from_failure_count(failures);
                Self { incarnation: Some(incarnation), phase, restarts, backoff, grace, drain, ..new }
            }
            // A shutdown is neither a failure nor a completion, so the restart policy does not apply.
            InitialState::Rebooted { incarnation, restarts, exit_reason } => {
                let restarts = restarts.saturating_add(1);
                Self { incarnation: Some(incarnation), restarts, last_exit: Some(exit_reason), ..new }
            }
            InitialState::Exited { incarnation, exit_reason, exit, once: true, .. } => {
                let job = Some(JobProgress::Done(exit));
                Self { incarnation: Some(incarnation), last_exit: Some(exit_reason), job, ..new }
            }
            InitialState::Exited { incarnation, restarts, failures, exit_reason, exit, .. } => {
                let phase = Phase::Down { due: Some(now), failed: true };
                let restarts = restarts.saturating_add(1);
                let mut backoff = Backoff::from_failure_count(failures);
                backoff.fail(false, &RestartPolicy::default());
                let last_exit = Some(exit_reason);
                let exited_cleanly = exit.code == Some(0);
                Self { incarnation: Some(incarnation), phase, restarts, backoff, last_exit, exited_cleanly, ..new }
            }
        }
    }

    pub(crate) const fn state(&self) -> ReplicaState {
        match &self.phase {
            Phase::Down { .. } if matches!(self.job, Some(JobProgress::Done(Exit { code: Some(0), .. }))) => {
                ReplicaState::Completed
            }
            Phase::Down { .. } if self.is_done() => ReplicaState::Failed,
            Phase::Down { due: None, failed: false } if self.exited_cleanly => ReplicaState::Completed,
            Phase::Down { failed: true, .. } => ReplicaState::Failed,
            Phase::Down { failed: false, .. } | Phase::Starting { retry_cancel_at: None } => ReplicaState::Starting,
            Phase::Starting { retry_cancel_at: Some(_) } => ReplicaState::Stopping,
            Phase::Up { .. } if self.drained_at.is_some() => ReplicaState::Stopping,
            Phase::Up { checks, .. } => checks.readiness.state(),
            Phase::Stopping { failed: Some(_), .. } => ReplicaState::Unhealthy,
            Phase::Stopping { failed: None, .. } => ReplicaState::Stopping,
        }
    }

    /// Returns true if the replica is in a crash loop and its current process has not recovered yet.
    pub(crate) fn is_crash_looping(&self) -> bool {
        self.crash_loop.recovers_at().is_some() && !matches!(self.phase, Phase::Down { due: None, .. })
    }

    /// Clears the crash loop if the current process has run for long enough. Otherwise returns the time at which it will have.
    pub(crate) fn recover(&mut self, now: Moment) -> Option<Moment> {
        let Phase::Up { checks, .. } = &self.phase else { return None };
        let left = self.crash_loop.recovers_at()?.saturating_sub(checks.readiness.age(now));
        if left.is_zero() {
            self.crash_loop = CrashLoop::default();
            return None;
        }
        Some(now + left)
    }

    /// Marks a job as failed if nobody knows whether it has run: it must not run twice.
    pub(crate) fn fail_unknown_job(&mut self, incarnation: Incarnation) {
        if self.job == Some(JobProgress::Unknown) {
            self.incarnation = Some(incarnation);
            self.last_exit = Some("state unknown: no record shows whether the job ran".into());
            self.job = Some(JobProgress::Done(Exit { code: None, took: Millis::default() }));
        }
    }

    /// True if this is a job that has run, runs, or may have run. Only meaningful for jobs.
    pub(crate) const fn has_begun(&self) -> bool {
        self.job.is_some()
    }

    /// True if this is a job that has finished.
    pub(crate) const fn is_done(&self) -> bool {
        matches!(self.job, Some(JobProgress::Done(_)))
    }

    /// Returns the number of consecutive failures.
    pub(crate) const fn failures(&self) -> u32 {
        self.backoff.failures()
    }

    /// Returns the exit status of a finished job.
    pub(crate) const fn exit(&self) -> Option<Exit> {
        match self.job {
            Some(JobProgress::Done(exit)) => Some(exit),
            Some(JobProgress::Started | JobProgress::Unknown) | None => None,
        }
    }

    /// True if the replica has no process and none is being started.
    pub(crate) const fn is_down(&self) -> bool {
        matches!(self.phase, Phase::Down { .. })
    }

    /// Returns the last transition time. Must be called after every change to detect the transition.
    pub(crate) fn since(&mut self, now: Moment) -> Moment {
        let state = self.state();
        if self.reported.0 != state {
            self.reported = (state, now);
        }
        self.reported.1
    }

    pub(crate) const fn pid(&self) -> Option<u32> {
        match &self.phase {
            Phase::Up { pid, .. } | Phase::Stopping { pid, .. } => Some(*pid),
            Phase::Down { .. } | Phase::Starting { .. } => None,
        }
    }

    /// Returns the verdict of the `active` check, once it has run.
    pub(crate) const fn is_active(&self) -> Option<bool> {
        match &self.phase {
            Phase::Up { checks, .. } => checks.is_active(),
            _ => None,
        }
    }

    pub(crate) fn message(&self) -> Option<String> {
        let ended = self.last_exit.as_deref();
        match &self.phase {
            Phase::Up { checks, .. } => {
                let failing = checks.readiness.complaint().or(checks.liveness.complaint());
                failing
                    .map(str::to_owned)
                    .or_else(|| ended.map(|exit_reason| format!("restarted after: {exit_reason}")))
            }
            _ => ended.map(str::to_owned),
        }
    }

    pub(crate) fn has_revision(&self, revision: Revision) -> bool {
        self.incarnation.as_ref().is_some_and(|own| own.revision == revision)
    }

    /// Applies the restart policy of the current incarnation's `unit`. A replica that has completed or reached its restart limit stays
    /// down until it gets a new incarnation.
    pub(crate) fn apply_restart_policy(&mut self, unit: &Unit) {
        self.policy = unit.restart;
        if self.exited_cleanly
            && self.policy.allows_completion()
            && matches!(self.phase, Phase::Down { failed: true, .. })
        {
            self.phase = Phase::Down { due: None, failed: false };
            // The exit was counted as a restart before the policy was known.
            self.restarts = self.restarts.saturating_sub(1);
        }
        if let Phase::Down { due: due @ Some(_), failed: true } = &mut self.phase
            && !unit.once
            && self.policy.is_exhausted(self.backoff.failures())
        {
            *due = None;
            let why = match self.policy.attempts {
                Some(0) => "restarts are disabled".to_owned(),
                _ => format!("restart limit reached after {} consecutive failures", self.backoff.failures()),
            };
            self.last_exit =
                Some(self.last_exit.take().map_or(why.clone(), |exit_reason| format!("{exit_reason}; {why}")));
        }
    }

    /// Begins to start a process.
    pub(crate) fn start(&mut self, incarnation: Incarnation, unit: &Unit) {
        if self.incarnation.as_ref() != Some(&incarnation) {
            self.restarts = 0;
            self.backoff.reset();
            self.crash_loop = CrashLoop::default();
            self.last_exit = None;
            self.incarnation = Some(incarnation);
        }
        self.grace = unit.stop_grace;
        self.policy = unit.restart;
        self.drain = drain(unit);
        self.drained_at = None;
        self.job = unit.once.then_some(JobProgress::Started);
        self.waiting_for = None;
        self.needs_reload = false;
        self.cannot_start = false;
        self.exited_cleanly = false;
        self.phase = Phase::Starting { retry_cancel_at: None };
    }

    /// Starts draining the process. Returns true if it must be stopped now. A serving process first keeps running for `drain`, so that its
    /// callers notice its removal from service discovery.
    pub(crate) fn begin_drain(&mut self, now: Moment) -> bool {
        let serves = self.drained_at.is_some() || self.state() == ReplicaState::Healthy;
        let drain = if serves { self.drain.duration() } else { Duration::ZERO };
        *self.drained_at.get_or_insert(now + drain) <= now
    }

    /// Cancels draining, because the process is desired again.
    pub(crate) const fn cancel_drain(&mut self) {
        self.drained_at = None;
    }

    /// Returns the end of the drain period, if the replica is draining.
    pub(crate) const fn drained_at(&self) -> Option<Moment> {
        self.drained_at
    }

    /// Begins to stop the process, because it failed or is no longer desired.
    pub(crate) fn stop(&mut self, failed: bool, timings: &Timings, now: Moment) {
        if let Phase::Up { pid, checks } = &self.phase {
            let health = &checks.readiness;
            let pid = *pid;
            if failed {
                self.crash_loop.crash(health.age(now));
            }
            let failed = failed.then(|| health.was_healthy());
            if health.healthy_for(now).is_some_and(|time| time >= timings.reset_backoff_after) {
                self.backoff.reset();
            }
            self.drained_at = None;
            self.phase = Phase::Stopping { pid, kill_at: now + self.grace.duration(), failed };
        }
    }

    /// Applies an event.
    pub(crate) fn on_event(&mut self, event: Event, timings: &Timings, now: Moment) {
        if self.job == Some(JobProgress::Started) && self.finish_job(&event) {
            return;
        }
        match (event, &mut self.phase) {
            (Event::Started { pid }, Phase::Starting { .. }) => {
                self.phase = Phase::Up { pid, checks: Checks::new(now, Duration::ZERO, false).into() };
            }
            (Event::NotStarted { .. } | Event::Unexecutable { .. }, Phase::Starting { retry_cancel_at: Some(_) }) => {
                self.phase = Phase::Down { due: Some(now), failed: false };
            }
            (Event::NotStarted { message, retry: false }, Phase::Starting { .. }) => {
                self.phase = Phase::Down { due: None, failed: true };
                self.last_exit = Some(message);
                self.cannot_start = true;
            }
            (Event::Unexecutable { message }, Phase::Starting { .. }) => {
                self.fail(message, false, now);
                self.cannot_start = true;
            }
            (Event::NotStarted { message, retry: true }, Phase::Starting { .. }) => {
                self.fail(message, false, now);
            }
            (Event::Exited { exit_reason, exit }, Phase::Up { checks, .. }) => {
                self.exited_cleanly = exit.code == Some(0);
                let health = &checks.readiness;
                if health.healthy_for(now).is_some_and(|time| time >= timings.reset_backoff_after) {
                    self.backoff.reset();
                }
                self.crash_loop.crash(health.age(now));
                let had_started = health.was_healthy() || health.age(now) >= timings.min_uptime;
                self.restarts = self.restarts.saturating_add(1);
                self.fail(exit_reason, had_started, now);
            }
            (Event::Exited { .. }, Phase::Stopping { failed: Some(had_started), .. }) => {
                let had_started = *had_started;
                let why = self.last_exit.take().unwrap_or_default();
                self.restarts = self.restarts.saturating_add(1);
                self.fail(why, had_started, now);
            }
            (Event::Exited { .. }, Phase::Stopping { failed: None, .. }) => {
                self.phase = Phase::Down { due: Some(now), failed: false };
            }
            (Event::Checked { kind, result, health }, Phase::Up { checks, .. }) => {
                checks.get_mut(kind).on_result(result, &health, now);
                if kind == CheckKind::Liveness
                    && let Some(failure) = checks.liveness.failure(&health)
                {
                    self.last_exit = Some(format!("liveness check {failure}"));
                }
            }
            // A stale check result, or an event of a previous process.
            _ => {}
        }
    }

    /// Finishes a job if `event` terminates it, and returns true then. Any exit finishes a job. So does a failed start, because the job may
    /// have run briefly.
    fn finish_job(&mut self, event: &Event) -> bool {
        let (exit_reason, exit) = match (event, &self.phase) {
            (Event::NotStarted { message, .. } | Event::Unexecutable { message }, Phase::Starting { .. }) => {
                (message, Exit { code: None, took: Millis::default() })
            }
            (Event::Exited { exit_reason, exit }, Phase::Up { .. } | Phase::Stopping { .. }) => (exit_reason, *exit),
            _ => return false,
        };
        self.job = Some(JobProgress::Done(exit));
        self.last_exit = Some(exit_reason.clone());
        self.phase = Phase::Down { due: None, failed: false };
        true
    }

    fn fail(&mut self, why: String, had_started: bool, now: Moment) {
        let pause = self.backoff.fail(had_started, &self.policy);
        self.drained_at = None;
        self.phase = Phase::Down { due: Some(now + pause), failed: true };
        self.last_exit = Some(why);
    }
}

/// Returns the drain period for replicas of `unit`. It is zero without ports, since there are no callers, and for jobs, which are not in
/// service discovery.
pub fn drain(unit: &Unit) -> Millis {
    // A replica with its own address may serve ports that it has not declared.
    let may_serve = !unit.ports.is_empty() || unit.run.has_own_network();
    if !may_serve || unit.once { Millis::default() } else { unit.drain }
}
