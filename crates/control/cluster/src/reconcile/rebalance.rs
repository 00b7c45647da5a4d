use super::incremental_planner::IncrementalPlanner;
use super::safe_moves::SafeMoves;
use crate::observe::Observations;
use crate::state::RebalanceStep;
use crate::{Command, State};
use icefield_spec::Timestamp;

/// Returns the command with the next moves of the rebalancing that is under way, if any can be made now. `tried` has
/// the moves that were possible the last time, so that the same ones are not tried again.
///
/// The rules are those of a rollout, which goes first if there is one: a replica that serves is moved only if no more
/// than `max_unavailable` replicas of its service are then down, and a moved replica counts as serving after it was
/// healthy for long enough. Every step leads to a placement that needs no further changes. Moves that can never be made
/// like this are given up.
pub(super) fn due(
    state: &State,
    seen: &Observations,
    planner: &mut IncrementalPlanner,
    tried: &mut SafeMoves,
    now: Timestamp,
) -> Option<Command> {
    let rebalance = state.rebalance.as_ref()?;
    // A singleton would be down for a while, which a better layout is not worth.
    let left: Vec<_> = rebalance.left.iter().filter(|change| !state.is_singleton(&change.replica)).cloned().collect();
    let possible = SafeMoves::new(state, seen, planner.wanted(), &left, now);
    if *tried == possible {
        return None;
    }
    tried.clone_from(&possible);
    let waits = possible.waits;
    let changes = possible.step(state, planner);
    if !changes.is_empty() {
        return Some(Command::Place { at: now, seen: state.version, changes });
    }
    let reason = "not enough spare capacity to move the replicas one at a time";
    (!waits).then(|| Command::Rebalance { at: now, step: RebalanceStep::End { reason: reason.into() } })
}
