use std::sync::Arc;

use icefield_api::{CopyState, DisruptionWait, StoredVolume, VolumeOwner};
use icefield_placement::{Exclusion, ReplicaId};
use icefield_spec::Name;

use super::budget::{DisruptionBudget, by_service};
use super::controllers::Pass;
use super::desired_replicas::DesiredReplicas;
use super::host::UnjoinedNodes;
use super::placing::solve;
use crate::observe::Observations;
use crate::state::{MoveAbort, VolumeMove, VolumeStep};
use crate::{Command, State};

/// Returns the commands that advance moves of volumes as their copies catch up and complete, and abort those that cannot succeed.
pub(super) fn due(pass: &mut Pass<'_>) -> Vec<Command> {
    let Pass { state, seen, now, .. } = *pass;
    // The volumes of daemons never move.
    let wanted = DesiredReplicas::default();
    let mut budget = DisruptionBudget::new(state, seen, &wanted, now);
    let steps = state.moves.iter().filter_map(|(replica, one)| step(state, seen, &mut budget, replica, one));
    steps.map(|step| Command::Volume { at: now, step }).collect()
}

/// Takes the replicas that the cutover of a move stops from the budget, if they may stop now.
pub(crate) fn check_cutover(
    state: &State,
    budget: &mut DisruptionBudget<'_>,
    running: &VolumeMove,
) -> Result<(), DisruptionWait> {
    by_service(state.volume_users(&running.owners)).iter().try_for_each(|replicas| budget.take(replicas))
}

fn step(
    state: &State,
    seen: &Observations,
    budget: &mut DisruptionBudget<'_>,
    replica: &ReplicaId,
    running: &VolumeMove,
) -> Option<VolumeStep> {
    let VolumeMove { number, to, epochs, cutover, standby, is_failover, .. } = running;
    let abort = |reason| Some(VolumeStep::AbortMove { replica: replica.clone(), number: *number, reason });
    if state.nodes.get(to).is_none_or(|record| record.lost) || !state.declares(to.as_str()) {
        return abort(MoveAbort::TargetGone);
    }
    let observed = seen.node(to.as_str())?;
    for (id, epoch) in epochs {
        if let Some(CopyState::Failed { reason }) = observed.copy(*id, *epoch) {
            return abort(MoveAbort::NotCopied(*reason));
        }
    }
    let stored = &seen.inventory(to)?.volumes;
    let is_ready = epochs.iter().all(|(id, epoch)| {
        let is_complete = stored.get(id).and_then(StoredVolume::epoch) == Some(*epoch);
        is_complete || cutover.is_none() && observed.copy(*id, *epoch) == Some(&CopyState::CaughtUp)
    });
    if !is_ready {
        return None;
    }
    if cutover.is_none() {
        check_cutover(state, budget, running).ok()?;
    }
    // Something else may have taken the capacity meanwhile. After a failover there is no way back, so the replicas wait for it.
    if !is_failover && violated_constraints(state, &running.owner, to).is_some() {
        return abort(MoveAbort::NoCapacity);
    }
    if cutover.is_none() {
        return Some(VolumeStep::BeginCutover { replica: replica.clone(), number: *number });
    }
    let copied_at = standby.filter(|_| *is_failover).and_then(|id| observed.standby(id)?.1);
    Some(VolumeStep::CompleteMove { replica: replica.clone(), number: *number, copied_at })
}

/// Returns the constraints that would exclude a replica from node `to` if it moved there with `owner`; `None` if all fit.
pub(crate) fn violated_constraints(state: &State, owner: &VolumeOwner, to: &Name) -> Option<Arc<Vec<Exclusion>>> {
    let moving = state.moving_with(owner);
    let moves = |replica: &ReplicaId| state.volume_owners(replica).iter().any(|owner| moving.contains(owner));
    let mut unplaced = solve(&state.with_volumes_on(owner, to), UnjoinedNodes::Absent).unplaced.into_iter();
    unplaced.find(|unplaced| moves(&unplaced.replica)).map(|unplaced| unplaced.reasons)
}
