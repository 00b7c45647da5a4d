use super::incremental_planner::IncrementalPlanner;
use super::safe_moves::SafeMoves;
use crate::observe::Observations;
use crate::state::RebalanceStep;
use crate::{Command, State};
use icefield_spec::Timestamp;

/// Returns the command with the next possible moves of the current rebalance. `tried` has the previous candidates, so that they are not
/// retried.
///
/// The rules are those of a rollout, which takes precedence: a serving replica moves only within its service's `max_unavailable`, and
/// counts as serving again after it has been healthy for long enough. Every step results in a converged placement. Moves that can never
/// satisfy this are abandoned.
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
    let possible = SafeMoves::new(state, seen, planner.desired_replicas(), &left, now);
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
