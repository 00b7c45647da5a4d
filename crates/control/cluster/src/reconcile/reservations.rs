//! Activates and releases capacity reservations.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::Reservation;
use icefield_placement::{Change, ChangeKind, ReplicaId, Unplaced};
use icefield_spec::{Name, Size, Timestamp};

use super::controllers::Pass;
use crate::state::placement::reservations::add;
use crate::state::{RebalanceStep, ReleaseCause};
use crate::{Command, State};

/// Returns the command that releases expired reservations, or activates the planned ones once no rebalance is in progress. The state must
/// have been solved.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, now, .. } = *pass;
    let planner = &mut *pass.planner;
    let reservations = &state.reservations;
    if reservations.held().any(|own| own.until <= now) {
        return Some(Command::Rebalance { at: now, step: RebalanceStep::Release { cause: ReleaseCause::Expired } });
    }
    if reservations.planned.is_empty() || state.rebalance.is_some() {
        return None;
    }
    // Reserving capacity that is in use would evict running replicas.
    let mut taken: BTreeMap<Name, Size> = BTreeMap::new();
    let fits = |own: &&Reservation| {
        let room = planner.free_capacity_on(&own.node);
        let taken = taken.entry(own.node.clone()).or_default();
        let sum = add(*taken, own.size);
        let fits = sum.cpu <= room.cpu && sum.memory <= room.memory;
        *taken = if fits { sum } else { *taken };
        fits
    };
    let reservations = reservations.planned.iter().filter(fits).cloned().collect();
    Some(Command::Rebalance { at: now, step: RebalanceStep::Hold { seen: state.version, reservations } })
}

/// Returns the command that releases all reservations, if there are any and `changes` would leave a running replica unplaced.
pub(super) fn blocking_reservations(
    state: &State,
    changes: &[Change],
    unplaced: &[Unplaced],
    now: Timestamp,
) -> Option<Command> {
    state.reservations.held().next()?;
    let unplaced: BTreeSet<&ReplicaId> = unplaced.iter().map(|own| &own.replica).collect();
    let is_stopped =
        |change: &Change| matches!(change.kind, ChangeKind::Remove { .. }) && unplaced.contains(&change.replica);
    let step = RebalanceStep::Release { cause: ReleaseCause::Needed };
    changes.iter().any(is_stopped).then_some(Command::Rebalance { at: now, step })
}
