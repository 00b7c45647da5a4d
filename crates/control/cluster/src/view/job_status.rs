use icefield_api::{JobHistory, JobStatus, SCHEMA};
use icefield_placement::ReplicaId;
use icefield_spec::ServiceName;

use super::service_status::unschedulable_reason;
use crate::State;
use crate::observe::Observations;
use crate::reconcile::{blocking_dependency, run_waits_for};

/// Returns the status of every job, by name. Only the leader has observations, and knows why an attempt is pending.
pub fn job_statuses(state: &State, seen: Option<&Observations>) -> Vec<JobStatus> {
    state.jobs.keys().filter_map(|name| job_status(state, seen, name)).collect()
}

/// Returns a job's status and its past runs; `None` if there is no such job.
pub fn job_history(state: &State, name: &ServiceName) -> Option<JobHistory> {
    let job = job_status(state, None, name)?;
    let runs = state.jobs.get(name)?.history.iter().rev().cloned().collect();
    Some(JobHistory { schema: SCHEMA, job, runs, stale: None })
}

fn job_status(state: &State, seen: Option<&Observations>, name: &ServiceName) -> Option<JobStatus> {
    let record = state.jobs.get(name)?;
    let declared = state.spec.as_ref().and_then(|spec| spec.jobs.get(name));
    let pending = record.open().filter(|(_, attempt)| attempt.node.is_none());
    let pending =
        pending.and_then(|(_, attempt)| unschedulable_reason(seen?, &ReplicaId::new(name.clone(), attempt.index)));
    Some(JobStatus {
        name: name.clone(),
        revision: record.revision,
        succeeded: record.is_done(),
        namespace: declared.and_then(|job| job.namespace.clone()),
        schedule: declared.and_then(|job| job.schedule.clone()),
        next: record.next,
        message: pending.or_else(|| run_waits_for(state, name)),
        awaits_dependency: blocking_dependency(state, name).is_some(),
        run: record.run.clone(),
        last: record.history.back().cloned(),
    })
}
