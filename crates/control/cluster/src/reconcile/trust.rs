use icefield_api::RotationPhase;
use icefield_spec::Timestamp;

use crate::state::TrustStep;
use crate::{Command, State};

/// Returns the command that completes the current phase of a CA rotation, once no machine is pending.
pub(super) fn due(state: &State, now: Timestamp) -> Option<Command> {
    let phase: RotationPhase = state.trust.phase?;
    if !state.trust.waits_for().is_empty() || state.trust.spread_until.is_some_and(|until| now < until) {
        return None;
    }
    Some(Command::Trust { at: now, step: TrustStep::Advance { phase, without: Vec::new() } })
}
