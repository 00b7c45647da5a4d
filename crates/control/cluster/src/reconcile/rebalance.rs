use super::controllers::Pass;
use super::safe_moves::{MoveKind, NoMove};
use crate::Command;
use crate::state::RebalanceStep;

/// Returns the command with the next moves of the current rebalance, or the one that abandons it if the rest can never be made.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, now, .. } = *pass;
    let rebalance = state.rebalance.as_ref()?;
    // A singleton would be down for a while, which a better layout is not worth.
    let left = rebalance.left.iter().filter(|change| !state.is_singleton(&change.replica));
    match pass.move_replicas(MoveKind::Rebalance, state.version, |_| left.cloned().collect()) {
        Ok(moves) => Some(moves),
        Err(NoMove::Waiting) => None,
        Err(NoMove::Impossible) => {
            let reason = "not enough spare capacity to move the replicas one at a time".into();
            Some(Command::Rebalance { at: now, step: RebalanceStep::End { reason } })
        }
    }
}
