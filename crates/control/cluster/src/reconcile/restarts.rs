//! Restarts single replicas within the disruption budget: those that a user has named, and those whose files have changed.

use std::collections::BTreeSet;

use icefield_placement::ReplicaId;

use super::budget::DisruptionBudget;
use super::controllers::Pass;
use crate::Command;

/// The maximum number of restarts in one command.
const MAX_RESTARTS: usize = 1_000;

/// Returns the command that restarts the next replicas.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let wanted = pass.planner.desired_replicas();
    let mut budget = DisruptionBudget::new(state, seen, wanted, now);
    let requested = state
        .services
        .iter()
        .flat_map(|(name, record)| record.queued_restarts.iter().map(|index| ReplicaId::new(name.clone(), *index)));
    let reports = seen.examined_reports().flat_map(|(_, observed)| observed.replicas.values());
    let outdated = reports.filter(|report| report.needs_reload).map(|report| &report.replica);
    // Only a report from the replica's own node counts, and only one about its current process.
    let outdated = outdated.filter(|replica| budget.view(replica).report.is_some_and(|report| report.needs_reload));
    let waiting: BTreeSet<(bool, ReplicaId)> = (requested.chain(outdated.cloned()))
        .filter(|replica| state.services.contains_key(&replica.service) && state.placed.get(replica).is_some())
        .map(|replica| (budget.view(&replica).is_active(), replica))
        .collect();
    // Standbys sort first.
    let allowed =
        waiting.into_iter().map(|(_, replica)| replica).filter(|one| budget.take(std::slice::from_ref(one)).is_ok());
    let replicas: Vec<ReplicaId> = allowed.take(MAX_RESTARTS).collect();
    (!replicas.is_empty()).then_some(Command::Restart { at: now, seen: state.version, replicas })
}
