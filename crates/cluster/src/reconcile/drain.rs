use std::collections::BTreeSet;

use icefield_api::{Bond, StateVersion};
use icefield_placement::{Change, ChangeKind, ReplicaId};
use icefield_spec::{Name, Timestamp};

use super::holders::permitted;
use super::incremental_planner::IncrementalPlanner;
use super::safe_moves::SafeMoves;
use crate::observe::Observations;
use crate::{Command, State};

/// The moves away from draining nodes, decided from one basis of the state.
#[derive(Debug, Default)]
pub(super) struct DrainMoves {
    /// The basis and the suspect nodes that the moves were decided from.
    from: Option<(StateVersion, BTreeSet<Name>)>,
    changes: Vec<Change>,
    /// The moves that were possible the last time, so that the same ones are not tried again.
    tried: SafeMoves,
}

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
    let draining = state.nodes.iter().filter(|(node, record)| {
        record.draining && !record.lost && state.placed.on_node(node.as_str()).next().is_some()
    });
    let draining: Vec<&Name> = draining.map(|(node, _)| node).filter(|node| state.declares(node.as_str())).collect();
    if draining.is_empty() {
        return None;
    }
    let stays: Vec<Change> = draining.iter().flat_map(|node| bound(state, node)).collect();
    if !stays.is_empty() {
        return Some(Command::Place { at: now, seen: state.version, changes: stays });
    }
    let from = Some((state.basis, seen.health().suspects.clone()));
    if leaving.from != from {
        let is_move = |change: &Change| matches!(change.kind, ChangeKind::Move { .. });
        let changes = planner.without(state, &draining).into_iter().filter(is_move).collect();
        (leaving.from, leaving.changes) = (from, changes);
    }
    let possible = SafeMoves::new(state, seen, planner.wanted(), &leaving.changes, now);
    if leaving.tried == possible {
        return None;
    }
    leaving.tried.clone_from(&possible);
    let changes = permitted(state, possible.step(state, planner));
    (!changes.is_empty()).then_some(Command::Place { at: now, seen: state.version, changes })
}

/// Returns the reason for which `replica` cannot leave its node. There is none if it can run elsewhere, or if it is an
/// attempt of a job, which runs to its end.
pub(super) fn bond(state: &State, replica: &ReplicaId) -> Option<Bond> {
    let service = state.spec.as_deref()?.services.get(&replica.service)?;
    if service.daemon { Some(Bond::Daemon) } else { state.tied_to(replica).map(|_| Bond::Volumes) }
}

/// Returns the removals of the replicas on `node` that cannot run elsewhere, when no others are left.
fn bound(state: &State, node: &Name) -> Vec<Change> {
    let on_it = || state.placed.on_node(node.as_str()).map(|(replica, _)| replica);
    if !on_it().all(|replica| bond(state, replica).is_some()) {
        return Vec::new();
    }
    let waits = |replica: &ReplicaId| {
        let rollout = state.services.get(&replica.service).map(|record| &record.rollout);
        bond(state, replica) == Some(Bond::Volumes)
            && rollout.is_some_and(|rollout| rollout.is_under_way() && !rollout.rests())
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
