//! A service rolls back to the last revision on which all replicas became ready, and all replicas end up on it.

use icefield_api::RolloutState;
use icefield_cluster::State;
use icefield_spec::ReplicaIndex;

pub(crate) const NAME: &str = "a rollback ends at the last good revision";

/// Checks the target of each rollback in `state`.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let Some(spec) = &state.spec else { return Ok(()) };
    for (name, record) in &state.services {
        let rollout = &record.rollout;
        if !matches!(rollout.state, RolloutState::RollingBack | RolloutState::RolledBack) {
            continue;
        }
        let done = record.past.iter().rev().find(|entry| entry.state == RolloutState::Done);
        if done.is_some_and(|done| done.to != record.target) {
            return Err(format!(
                "{name} rolls back to {:?}, but its last completed rollout was {done:?}",
                record.target
            ));
        }
        let Some(service) = spec.services.get(name) else { continue };
        let own = |index: ReplicaIndex| {
            record.own.as_ref().map_or(index.is_among_first(service.replicas), |own| own.contains(&index))
        };
        let mut placed = state.placed.placement().service(name.as_str()).filter(|(index, _)| own(*index));
        if rollout.state == RolloutState::RolledBack
            && let Some((index, other)) = placed.find(|(_, assignment)| assignment.revision != record.target)
        {
            return Err(format!("{name} is back at {:?}, and {name}/{index} at {:?}", record.target, other.revision));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use icefield_api::{RolloutEntry, StateVersion};
    use icefield_cluster::{Applied, Command};
    use icefield_spec::{Revision, Timestamp};

    use super::*;
    use crate::declare::SpecVariant;

    #[test]
    fn detects_a_wrong_rollback_target() {
        let mut state = State::default();
        let spec = Box::new(SpecVariant::first().spec(3));
        assert!(matches!(
            state.apply(StateVersion::new(1), Command::Apply { at: Timestamp::EPOCH, spec, expect: None }),
            Applied::Done(_)
        ));
        let record = state.services.get_mut("web").unwrap();
        record.rollout.state = RolloutState::RollingBack;
        let done = |to| RolloutEntry {
            from: None,
            to,
            state: RolloutState::Done,
            message: String::new(),
            started: Timestamp::EPOCH,
            ended: Some(Timestamp::from_millis(1)),
        };
        record.past.push_back(done(record.target));
        assert_eq!(check(&state), Ok(()));
        let record = state.services.get_mut("web").unwrap();
        record.past.push_back(done(Revision::of("another")));
        assert!(check(&state).unwrap_err().starts_with("web rolls back to"));
    }
}
