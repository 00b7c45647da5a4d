//! Places replicas, and replaces those that a rollout has advanced.

use std::collections::BTreeSet;

use icefield_api::StateVersion;
use icefield_placement::Solution;
use icefield_spec::Name;

use super::batches::PlacementBatches;
use super::controllers::Pass;
use super::{holders, reservations};
use crate::Command;
use crate::observe::ForeignPorts;

/// The observations that a placement depends on.
#[derive(Debug, PartialEq)]
pub struct PlacementInputs {
    pub(super) suspects: BTreeSet<Name>,
    pub(super) foreign_ports: ForeignPorts,
}

impl PlacementInputs {
    pub(super) fn of(seen: &crate::observe::Observations) -> Self {
        Self { suspects: seen.health().suspects.clone(), foreign_ports: seen.foreign_ports() }
    }
}

/// The scheduler's memory.
#[derive(Debug, Default)]
pub(super) struct Scheduling {
    /// The basis and the observations with which the placement last needed no changes.
    settled: Option<(StateVersion, PlacementInputs)>,
    /// A solution that was found before the pass, with the basis that it is for.
    pub(super) prepared: Option<(StateVersion, Solution)>,
    /// The rest of a large placement.
    pub(super) batches: PlacementBatches,
    /// The number of placement decisions so far.
    pub(super) decisions: u64,
}

/// Returns the next part of a placement that is too large for one command.
pub(super) fn next_batch(pass: &mut Pass<'_>) -> Option<Command> {
    let changes = pass.memory.scheduling.batches.next(pass.state.basis)?;
    Some(Command::Place { at: pass.now, seen: pass.state.version, changes })
}

/// Returns the command that brings the placement closer to what is declared.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let memory = &mut pass.memory.scheduling;
    let inputs = (state.basis, PlacementInputs::of(seen));
    // Most passes follow a heartbeat that changes none of this, and must cost nothing.
    if memory.settled.as_ref() == Some(&inputs) {
        return None;
    }
    memory.decisions += 1;
    let Solution { changes, unplaced } = match memory.prepared.take() {
        Some((basis, solution)) if basis == state.basis => solution,
        _ => pass.planner.solve(state, &inputs.1.suspects, &inputs.1.foreign_ports),
    };
    let mut changes = holders::permitted_changes(state, changes);
    memory.settled = changes.is_empty().then_some(inputs);
    if let Some(release) = reservations::blocking_reservations(state, &changes, &unplaced, now) {
        return Some(release);
    }
    pass.findings.unplaced = Some(unplaced);
    if changes.is_empty() {
        return None;
    }
    seen.avoid_released_ports(state, &mut changes, now);
    Some(Command::Place { at: now, seen: state.version, changes: memory.batches.begin(changes) })
}
