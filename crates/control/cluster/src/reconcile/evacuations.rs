//! Early failover of the replicas of unreachable nodes.

use std::collections::BTreeMap;

use icefield_api::StateVersion;
use icefield_placement::{Change, ChangeKind};
use icefield_spec::Name;

use super::Config;
use super::controllers::Pass;
use crate::observe::{Observations, is_healthy};
use crate::state::Evacuation;
use crate::{Command, State};

/// The nodes for which no moves were found, each with the basis of that attempt.
pub(super) type FailedEvacuations = BTreeMap<Name, StateVersion>;

/// Returns the command that reverts the evacuation of a node that has reconnected.
pub(super) fn revert_evacuation(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let planner = &mut *pass.planner;
    let (node, evacuation) = returned(state, seen)?;
    let back = |(replica, place): (&_, &icefield_placement::Assignment)| {
        // The machine may have lost its power, and with it the process. Then the replacement stays.
        seen.report(node.as_str(), replica).filter(|report| is_healthy(report) && report.revision == place.revision)?;
        // A replica that was updated or scaled away meanwhile is not what the node runs.
        let current =
            state.placed.get(replica).filter(|current| current.revision == place.revision && current.node != *node)?;
        let kind = ChangeKind::Move { from: current.node.clone(), to: place.clone() };
        Some(Change {
            replica: replica.clone(),
            kind,
            reason: format!("{node} is reachable again and still runs the replica"),
        })
    };
    let changes: Vec<Change> = evacuation.replicas.iter().filter_map(back).collect();
    // If the placement rules no longer allow moving back, the replacements stay.
    let changes = planner.fitting(state, &changes).filter(|changes| state.allows(changes)).unwrap_or_default();
    Some(Command::RevertEvacuation { at: now, seen: state.version, node: node.clone(), changes })
}

fn returned<'a>(state: &'a State, seen: &Observations) -> Option<(&'a Name, &'a Evacuation)> {
    state
        .unreachable
        .iter()
        .find(|(node, _)| seen.node(node.as_str()).is_some() && !seen.health().is_suspect(node.as_str()))
}

/// Returns the command that starts the ordinary replicas of an unreachable node elsewhere. Singletons and attempts of jobs keep
/// their lease, and replicas that can run nowhere else stay.
///
/// Flapping nodes are not evacuated. Nor is any node while many are unreachable, which suggests a network partition.
pub(super) fn evacuate(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let planner = &mut *pass.planner;
    let failed = &mut pass.memory.failed_evacuations;
    failed.retain(|_, basis| *basis == state.basis);
    let is_due = |node: &&Name| {
        !state.unreachable.contains_key(*node) && !failed.contains_key(*node) && seen.may_record(node, now)
    };
    let node = seen.reachability.unreachable().find(is_due)?;
    let fleet = state.nodes.values().filter(|record| !record.lost).count();
    if seen.health().suspects.len() > Config::failover_batch_size(fleet) {
        return None;
    }
    let is_ordinary = |change: &Change| {
        matches!(&change.kind, ChangeKind::Move { from, .. } if from == node) && !state.is_singleton(&change.replica)
    };
    let moves = planner.plan_without_nodes(state, &[node]).into_iter().filter(is_ordinary);
    let moves: Vec<Change> =
        moves.map(|change| Change { reason: format!("{node} is unreachable"), ..change }).collect();
    let Some(changes) = planner.fitting(state, &moves).filter(|changes| !changes.is_empty()) else {
        failed.insert(node.clone(), state.basis);
        return None;
    };
    Some(Command::Evacuate { at: now, seen: state.version, node: node.clone(), changes })
}
