use icefield_api::RolloutState;
use icefield_command::paint::{Painted, style};

/// Returns the state of a rollout, in one or two words.
pub fn rollout_state(state: RolloutState) -> Painted {
    match state {
        RolloutState::Progressing => style("progressing").yellow(),
        RolloutState::Done => style("done").green(),
        RolloutState::Failed => style("failed").red(),
        RolloutState::RollingBack => style("rolling back").yellow(),
        RolloutState::RolledBack => style("rolled back").red(),
        RolloutState::Superseded => style("superseded").dim(),
    }
}
