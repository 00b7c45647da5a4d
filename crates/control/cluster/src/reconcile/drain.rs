use super::controllers::Pass;

use icefield_api::{DisruptionWait, PinReason};
use icefield_placement::{Change, ChangeKind, ReplicaId};
use icefield_spec::Name;

use super::budget::{DisruptionBudget, by_service};
use super::incremental_planner::IncrementalPlanner;
use super::safe_moves::MoveKind;
use crate::{Command, State};

/// Returns the command that takes the next replicas off draining nodes, if any can leave now.
///
/// The rules: a replica leaves only for a node that can take it. Replicas that cannot run elsewhere, because they have
/// volumes or belong to a daemon, are stopped when nothing else is left on the node, because others may depend on them.
/// One that is switching over to its standby leaves by that. All wait for the disruption budget and the rollout of their service, unless the drain is forced.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let draining = seen.examined(state).filter(|(node, record, _)| {
        record.draining && !record.lost && state.placed.on_node(node.as_str()).next().is_some()
    });
    let draining: Vec<&Name> = draining.map(|(node, ..)| node).filter(|node| state.declares(node.as_str())).collect();
    if draining.is_empty() {
        return None;
    }
    let stays =
        pinned_removals(state, DisruptionBudget::new(state, seen, pass.planner.desired_replicas(), now), &draining);
    if !stays.is_empty() {
        return Some(Command::Place { at: now, seen: state.version, changes: stays });
    }
    let plan = |planner: &mut IncrementalPlanner| {
        let is_move = |change: &Change| matches!(change.kind, ChangeKind::Move { .. });
        planner.plan_without_nodes(state, &draining).into_iter().filter(is_move).collect()
    };
    pass.move_replicas(MoveKind::Drain, (), plan).ok()
}

/// Returns the reason why `replica` is pinned to its node; `None` if it can run elsewhere, or is a job attempt, which runs to completion.
pub(super) fn pin_reason(state: &State, replica: &ReplicaId) -> Option<PinReason> {
    let service = state.spec.as_deref()?.services.get(&replica.service)?;
    if service.daemon { Some(PinReason::Daemon) } else { state.pinned_to(replica).map(|_| PinReason::Volumes) }
}

/// Returns the replicas on `node` that cannot run elsewhere, by service.
pub(super) fn pinned_on(state: &State, node: &Name) -> Vec<Vec<ReplicaId>> {
    let on_it = state.placed.on_node(node.as_str()).map(|(replica, _)| replica);
    by_service(on_it.filter(|replica| pin_reason(state, replica).is_some()).cloned())
}

/// Takes the pinned `replicas` of one service and one node from the budget, if they may stop now.
pub(super) fn take_pinned(
    state: &State,
    budget: &mut DisruptionBudget<'_>,
    replicas: &[ReplicaId],
) -> Result<(), DisruptionWait> {
    // A daemon serves only its own node.
    let counts = |replica: &&ReplicaId| {
        pin_reason(state, replica) == Some(PinReason::Volumes) && !state.is_force_drained(replica)
    };
    let Some(first) = replicas.first().filter(counts) else { return Ok(()) };
    budget.check_no_rollout(&first.service)?;
    budget.take(replicas)
}

/// Returns the removals of the replicas that cannot run elsewhere, from those of `nodes` that have no others left.
fn pinned_removals(state: &State, mut budget: DisruptionBudget<'_>, nodes: &[&Name]) -> Vec<Change> {
    let has_only_pinned =
        |node: &&&Name| state.placed.on_node(node.as_str()).all(|(replica, _)| pin_reason(state, replica).is_some());
    let mut groups: Vec<(&Name, Vec<ReplicaId>)> = (nodes.iter().filter(has_only_pinned))
        .flat_map(|node| pinned_on(state, node).into_iter().map(|group| (*node, group)))
        .collect();
    let is_switching = |replica: &ReplicaId| {
        let mut moves = state.volume_owners(replica).into_iter().filter_map(|owner| state.move_of(&owner));
        moves.any(|running| running.standby.is_some()) && !state.is_force_drained(replica)
    };
    groups.iter_mut().for_each(|(_, group)| group.retain(|replica| !is_switching(replica)));
    groups.sort_by_cached_key(|(_, group)| group.iter().any(|replica| budget.view(replica).is_active()));
    groups.retain(|(_, group)| take_pinned(state, &mut budget, group).is_ok());
    let removals = groups.into_iter().flat_map(|(node, group)| {
        group.into_iter().map(move |replica| {
            let kind = ChangeKind::Remove { from: node.clone() };
            Change { replica, kind, reason: format!("{node} is draining") }
        })
    });
    removals.collect()
}
