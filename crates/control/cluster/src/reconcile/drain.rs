use std::collections::BTreeSet;

use icefield_api::{PinReason, StateVersion};
use icefield_placement::{Change, ChangeKind, ReplicaId};
use icefield_spec::{Name, Timestamp};

use super::incremental_planner::IncrementalPlanner;
use super::safe_moves::PendingMoves;
use crate::observe::Observations;
use crate::{Command, State};

/// Pending evictions, cached by state basis and set of suspect nodes.
pub(super) type DrainMoves = PendingMoves<(StateVersion, BTreeSet<Name>)>;

/// Returns the command that takes the next replicas off draining nodes, if any can leave now.
///
/// The rules: a replica leaves only for a node that can take it. One that serves leaves only if no more than
/// `max_unavailable` replicas of its service are then down. Replicas that cannot run elsewhere, because they have
/// volumes or belong to a daemon, are stopped when nothing else is left on the node, because others may depend on them.
/// A replica with volumes whose service is being rolled out is stopped after the rollout.
pub(super) fn due(
    state: &State,
    seen: &Observations,
    planner: &mut IncrementalPlanner,
    leaving: &mut DrainMoves,
    now: Timestamp,
) -> Option<Command> {
    let draining = seen.examined(state).filter(|(node, record, _)| {
        record.draining && !record.lost && state.placed.on_node(node.as_str()).next().is_some()
    });
    let draining: Vec<&Name> = draining.map(|(node, ..)| node).filter(|node| state.declares(node.as_str())).collect();
    if draining.is_empty() {
        return None;
    }
    let stays: Vec<Change> = draining.iter().flat_map(|node| pinned_removals(state, node)).collect();
    if !stays.is_empty() {
        return Some(Command::Place { at: now, seen: state.version, changes: stays });
    }
    leaving.update((state.basis, seen.health().suspects.clone()), || {
        let is_move = |change: &Change| matches!(change.kind, ChangeKind::Move { .. });
        planner.plan_without_nodes(state, &draining).into_iter().filter(is_move).collect()
    });
    leaving.step(state, seen, planner, usize::MAX, now)
}

/// Returns the reason why `replica` is pinned to its node; `None` if it can run elsewhere, or is a job attempt, which runs to completion.
pub(super) fn pin_reason(state: &State, replica: &ReplicaId) -> Option<PinReason> {
    let service = state.spec.as_deref()?.services.get(&replica.service)?;
    if service.daemon { Some(PinReason::Daemon) } else { state.pinned_to(replica).map(|_| PinReason::Volumes) }
}

/// Returns the removals of the replicas on `node` that cannot run elsewhere, when no others are left.
fn pinned_removals(state: &State, node: &Name) -> Vec<Change> {
    let on_it = || state.placed.on_node(node.as_str()).map(|(replica, _)| replica);
    if !on_it().all(|replica| pin_reason(state, replica).is_some()) {
        return Vec::new();
    }
    let waits = |replica: &ReplicaId| {
        let rollout = state.services.get(&replica.service).map(|record| &record.rollout);
        pin_reason(state, replica) == Some(PinReason::Volumes)
            && rollout.is_some_and(|rollout| rollout.is_in_progress() && !rollout.is_inactive())
    };
    on_it()
        .filter(|replica| !waits(replica))
        .cloned()
        .map(|replica| {
            let kind = ChangeKind::Remove { from: node.clone() };
            Change { replica, kind, reason: format!("{node} is draining") }
        })
        .collect()
}
