use icefield_api::{QueuedRestart, RolloutHistory, RolloutState, RolloutStatus, SCHEMA};
use icefield_placement::ReplicaId;
use icefield_spec::{ReplicaIndex, ServiceName};

use crate::State;
use crate::observe::Observations;
use crate::reconcile::{DesiredReplicas, DisruptionBudget, waits_for};
use crate::state::ServiceRecord;

/// Returns the status of the last rollout of `service`; `None` if there is no such service.
pub fn rollout_status(state: &State, seen: &Observations, service: &ServiceName) -> Option<RolloutStatus> {
    Some(status_of(state, seen, &DesiredReplicas::new(state), service, state.services.get(service)?))
}

/// Returns the last rollouts of `service`, newest first; `None` if there is no such service.
pub fn rollout_history(state: &State, service: &ServiceName) -> Option<RolloutHistory> {
    let record = state.services.get(service)?;
    let now = std::iter::once(record.rollout.entry(None));
    let rollouts = now.chain(record.past.iter().rev().cloned()).collect();
    Some(RolloutHistory {
        schema: SCHEMA,
        service: service.clone(),
        rollouts,
        kept: record.rollback_targets(),
        stale: None,
    })
}

pub(super) fn status_of(
    state: &State,
    seen: &Observations,
    wanted: &DesiredReplicas,
    name: &ServiceName,
    record: &ServiceRecord,
) -> RolloutStatus {
    let rollout = &record.rollout;
    let service = state.spec.as_ref().and_then(|spec| spec.services.get(name));
    let message = match rollout.state {
        _ if rollout.is_in_progress() && (rollout.restart.is_some() || rollout.state == RolloutState::Progressing) => {
            service.and_then(|service| waits_for(state, seen, wanted, name, service)).unwrap_or_default()
        }
        _ => rollout.message.clone(),
    };
    let mut budget = DisruptionBudget::new(state, seen, wanted, seen.last_tick());
    let queued = |index: &ReplicaIndex| QueuedRestart {
        index: *index,
        waits_for: budget.take(&[ReplicaId::new(name.clone(), *index)]).err(),
    };
    RolloutStatus {
        queued_restarts: record.queued_restarts.iter().map(queued).collect(),
        from: rollout.from,
        to: rollout.to,
        state: rollout.state,
        message,
        phase: rollout.is_in_progress().then_some(rollout.phase),
        paused: rollout.paused.is_some(),
        awaits_promotion: rollout.is_in_progress()
            && rollout.phase == icefield_api::RolloutPhase::Held
            && service.is_some_and(|service| service.update.needs_promotion()),
        restarted: rollout.restart.map(|_| restarted(state, seen, name, record)),
        since: rollout.paused.or(rollout.ended).unwrap_or(rollout.stepped),
        started: rollout.started,
    }
}

/// Returns how many replicas of a service that is being restarted are healthy with their new process, without those that
/// run only as long as the restart.
fn restarted(state: &State, seen: &Observations, name: &ServiceName, record: &ServiceRecord) -> u32 {
    let is_done = |index: &&ReplicaIndex| {
        if record.rollout.is_extra(**index) {
            return false;
        }
        let replica = ReplicaId::new(name.clone(), **index);
        let assignment = state.placed.get(&replica);
        let report = assignment.and_then(|assignment| seen.report(assignment.node.as_str(), &replica));
        report.is_some_and(|report| report.state.is_successful() && report.restart == state.restart_of(&replica))
    };
    u32::try_from(record.rollout.advanced.iter().filter(is_done).count()).unwrap_or(u32::MAX)
}
