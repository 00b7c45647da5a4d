use icefield_api::RotationPhase;

use super::controllers::Pass;
use crate::Command;
use crate::state::TrustStep;

/// Returns the command that completes the current phase of a CA rotation, once no machine is pending.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, now, .. } = *pass;
    let phase: RotationPhase = state.trust.phase?;
    if !state.trust.waits_for().is_empty() || state.trust.spread_until.is_some_and(|until| now < until) {
        return None;
    }
    Some(Command::Trust { at: now, step: TrustStep::Advance { phase, without: Vec::new() } })
}
