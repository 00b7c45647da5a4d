use icefield_api::{AttemptOutcome, JobRun, ReplicaState, RunCause};
use icefield_placement::ReplicaId;
use icefield_spec::{Job, Millis, Schedule, ServiceName, Timestamp};

use super::controllers::Pass;
use super::dependencies::{UnmetDependency, unaccepted_secret, unmet};
use super::on_demand::{DEPENDENCY_TIMEOUT, uses_waking_service};
use crate::observe::Observations;
use crate::state::{JobRecord, JobStep};
use crate::{Command, State};

/// Returns the next step of each job that can continue.
pub(super) fn due(pass: &mut Pass<'_>) -> Vec<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let Some(spec) = state.spec.as_deref() else { return Vec::new() };
    let due = spec.jobs.iter().filter_map(|(name, job)| {
        let record = state.jobs.get(name)?;
        let step = JobView { state, seen, name, job, record, now }.step()?;
        Some(Command::Job { at: now, job: name.clone(), step })
    });
    due.collect()
}

/// Returns a dependency of the job that is not ready, if its run has not begun because of that.
pub(crate) fn blocking_dependency(state: &State, name: &ServiceName) -> Option<UnmetDependency> {
    let job = state.spec.as_deref()?.jobs.get(name)?;
    let run = state.jobs.get(name)?.run.as_ref()?;
    if run.started.is_none() { unmet(state, &job.after) } else { None }
}

/// Describes what blocks a job's current run. Returns `None` if it only waits for its attempt.
pub(crate) fn run_waits_for(state: &State, name: &ServiceName) -> Option<String> {
    let job = state.spec.as_deref()?.jobs.get(name)?;
    let record = state.jobs.get(name)?;
    let run = record.run.as_ref().filter(|run| run.open().is_none())?;
    if let Some(unmet) = blocking_dependency(state, name) {
        return Some(unmet.status_message());
    }
    if let Some((replica, node)) = state.holders.of_service(name).next() {
        return Some(format!("waiting for {node} to stop {replica} or for its lease to expire"));
    }
    (run.failures > 0).then(|| format!("retrying after a backoff of {}", job.backoff_after(run.failures)))
}

/// Returns the time of a run's next attempt.
fn next_attempt_at(job: &Job, run: &JobRun) -> Timestamp {
    let ended = run.attempts.last().and_then(|last| last.ended);
    ended.map_or(Timestamp::EPOCH, |ended| ended + job.backoff_after(run.failures))
}

/// A job with everything that its next step depends on.
///
/// The rules: an attempt begins only when no node may still run an earlier one, and is never started twice. An attempt
/// that is lost with its node has failed, unless the node comes back in time and reports a success.
struct JobView<'a> {
    state: &'a State,
    seen: &'a Observations,
    name: &'a ServiceName,
    job: &'a Job,
    record: &'a JobRecord,
    now: Timestamp,
}

impl JobView<'_> {
    fn step(&self) -> Option<JobStep> {
        if let Some(ended) = self.record.run.as_ref().and_then(|run| self.ended(run)) {
            return Some(ended);
        }
        if let Some(scheduled) = self.scheduled() {
            return Some(scheduled);
        }
        match &self.record.run {
            Some(run) => self.continues_run(run),
            None if self.job.schedule.is_none() && self.record.tried != Some(self.record.revision) => {
                let revision = self.record.revision;
                Some(JobStep::Start { cause: RunCause::Declared, revision, next: None })
            }
            None => None,
        }
    }

    /// Returns the result of the last attempt, if its node has reported it.
    fn ended(&self, run: &JobRun) -> Option<JobStep> {
        let last = run.attempts.last()?;
        if !matches!(last.outcome, None | Some(AttemptOutcome::Lost)) {
            return None;
        }
        let replica = ReplicaId::new(self.name.clone(), last.index);
        let report = self.seen.report(last.node.as_ref()?.as_str(), &replica)?;
        let succeeded = match report.state {
            _ if report.revision != run.revision => return None,
            ReplicaState::Completed => true,
            ReplicaState::Failed if last.outcome.is_none() => false,
            _ => return None,
        };
        let (exit_code, took) = report.exit.map_or((None, None), |exit| (exit.code, Some(exit.took)));
        Some(JobStep::Ended {
            index: last.index,
            succeeded,
            exit_code,
            took,
            message: report.message.clone().map(Into::into),
        })
    }

    /// Returns the step that is due according to the schedule.
    fn scheduled(&self) -> Option<JobStep> {
        let schedule = self.job.schedule.as_ref()?;
        if let Some(next) = self.record.next.filter(|next| *next > self.now) {
            return self.corrected(schedule, next);
        }
        // One run makes up for all that were missed while there was no leader.
        let due = schedule.timetable().ok()?.next_run_after(self.now)?;
        if self.record.next.is_none() {
            return Some(JobStep::Next { due, skips: None });
        }
        let revision = self.record.revision;
        Some(match &self.record.run {
            None => JobStep::Start { cause: RunCause::Schedule, revision, next: Some(due) },
            Some(run) => {
                let skips = Some(format!("scheduled run skipped: run {} is still in progress", run.number));
                JobStep::Next { due, skips }
            }
        })
    }

    /// Returns the step that brings the `next` run forward, if it was scheduled by a clock that was far ahead.
    fn corrected(&self, schedule: &Schedule, next: Timestamp) -> Option<JobStep> {
        /// The time after an election during which the leader checks job schedules for clock skew. Cluster time can only move backwards at
        /// a leader change.
        const NEW_LEADER_WINDOW: Millis = Millis::new(60_000);
        /// A leader whose clock is a little behind must not repeat the last run.
        const MAX_SKEW: Millis = Millis::new(300_000);
        if self.now - self.seen.since() > NEW_LEADER_WINDOW {
            return None;
        }
        let timetable = schedule.timetable().ok()?;
        if timetable.next_run_after(self.now + MAX_SKEW)? >= next {
            return None;
        }
        Some(JobStep::Next { due: timetable.next_run_after(self.now)?, skips: None })
    }

    fn continues_run(&self, run: &JobRun) -> Option<JobStep> {
        let overdue = |started: Timestamp| started + self.job.deadline <= self.now;
        if run.started.is_some_and(overdue) {
            return Some(JobStep::Fail { run: run.number, reason: late(self.job.deadline) });
        }
        let waits = run.open().is_some()
            || next_attempt_at(self.job, run) > self.now
            || run.started.is_none() && unmet(self.state, &self.job.after).is_some()
            || self.now - run.requested < DEPENDENCY_TIMEOUT
                && (uses_waking_service(self.state, self.seen, self.name, &self.job.unit)
                    || unaccepted_secret(self.state, self.seen, self.name, &self.job.unit).is_some())
            || self.state.holders.of_service(self.name).next().is_some()
            || self.state.placed.has_service(self.name.as_str());
        (!waits).then_some(JobStep::Attempt { run: run.number })
    }
}

fn late(deadline: Millis) -> String {
    format!("deadline of {deadline} exceeded")
}
