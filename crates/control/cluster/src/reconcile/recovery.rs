//! Compares a restored state with what the nodes run, and ends the recovery when nothing differs.

use std::fmt;

use icefield_api::ReplicaState;
use icefield_placement::ReplicaId;
use icefield_spec::Name;

use super::controllers::Pass;
use crate::observe::Observations;
use crate::state::VolumeStep;
use crate::{Command, State};

/// A mismatch that could make completing the recovery start or stop a stateful replica unexpectedly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Difference {
    /// The node has not reported its disk, which may have newer data.
    Unreported(Name),
    /// The node has the replica, and the state does not place it there.
    Unplanned(ReplicaId, Name),
    /// The state places the replica on the node, which does not have it.
    Absent(ReplicaId, Name),
    /// The node has the replica in another revision.
    OtherRevision(ReplicaId, Name),
}

/// Returns the command that ends the recovery, if nothing differs. It waits until the state has all that nodes have reported.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    if !pass.memory.volumes.is_done(state, seen) {
        return None;
    }
    state.recovery?;
    if state.volume_problems().any(|problem| problem.is_conflict()) || !differences(state, seen).is_empty() {
        return None;
    }
    Some(Command::Volume { at: now, step: VolumeStep::Resume { unplanned: Vec::new() } })
}

/// Returns the differences between a restored state and the nodes; none unless the cluster is recovering.
pub fn differences(state: &State, seen: &Observations) -> Vec<Difference> {
    let mut differences = Vec::new();
    if state.recovery.is_none() {
        return differences;
    }
    for (node, _) in state.nodes.iter().filter(|(_, record)| !record.removed) {
        let Some(inventory) = seen.inventory(node) else {
            // Also if it is lost and undeclared, which may be a typo.
            differences.push(Difference::Unreported(node.clone()));
            continue;
        };
        for (replica, running) in &inventory.replicas {
            let has_exited = seen
                .report(node.as_str(), replica)
                .is_some_and(|report| report.exit.is_some() || report.state == ReplicaState::Completed);
            match state.placed.get(replica).filter(|assignment| assignment.node == *node) {
                None if has_exited => {}
                None => differences.push(Difference::Unplanned(replica.clone(), node.clone())),
                Some(assignment) if assignment.revision == running.revision => {}
                Some(_) => differences.push(Difference::OtherRevision(replica.clone(), node.clone())),
            }
        }
        for (replica, _) in state.placed.on_node(node.as_str()) {
            if !inventory.replicas.contains_key(replica) && needs_decision_to_start(state, replica) {
                differences.push(Difference::Absent(replica.clone(), node.clone()));
            }
        }
    }
    differences
}

/// Returns true if `replica` is a stateful one of a service, and no operator has chosen or released its volumes.
fn needs_decision_to_start(state: &State, replica: &ReplicaId) -> bool {
    let Some(unit) = state.placed_unit(replica).filter(|unit| !unit.volumes.is_empty() && !unit.once) else {
        return false;
    };
    let mut volumes = state.volume_owners(replica).into_iter().flat_map(|owner| state.volumes.attached(&owner));
    !unit.is_pinned() || volumes.any(|record| record.preparation.is_none())
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreported(node) => write!(f, "{node} has not reported its volumes"),
            Self::Unplanned(replica, node) => write!(f, "{replica} runs on {node}, and would be stopped there"),
            Self::Absent(replica, node) => write!(f, "{replica} does not run on {node}, and would be started there"),
            Self::OtherRevision(replica, node) => {
                write!(f, "{replica} runs another revision on {node}, and would be restarted")
            }
        }
    }
}
