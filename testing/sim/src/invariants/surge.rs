//! A rollout never has more additional replicas than its settings allow, and no replica is both an additional one and
//! one of the service's own.

use icefield_cluster::State;
use icefield_cluster::state::Rollout;
use icefield_spec::{Service, Strategy};

pub(crate) const NAME: &str = "rollouts respect the surge limit";

/// Checks the number of replicas of each service in `state`.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let Some(spec) = &state.spec else { return Ok(()) };
    for (name, service) in &spec.services {
        let Some(record) = state.services.get(name) else { continue };
        let Rollout { surge, green, retired, .. } = &record.rollout;
        let beside = surge.len() + green.len() + retired.len();
        if beside > max_allowed(service) {
            return Err(format!("{name} has {beside} extra replicas: {surge:?} {green:?} {retired:?}"));
        }
        if let Some(own) = &record.own {
            if own.len() != service.replicas as usize {
                return Err(format!("{name} has {} replicas of its own, and declares {}", own.len(), service.replicas));
            }
            if let Some(both) = own.iter().find(|index| [surge, green, retired].iter().any(|set| set.contains(index))) {
                return Err(format!("{name}/{both} is both a regular and an extra replica"));
            }
        }
    }
    Ok(())
}

/// Returns the largest number of additional replicas. For blue/green it is at least two, which is the most that a
/// service here ever declares, since that number may have been lowered after the additional replicas were started.
fn max_allowed(service: &Service) -> usize {
    match service.update.kind {
        Strategy::BlueGreen { .. } => service.replicas.max(2) as usize,
        Strategy::Rolling | Strategy::Canary { .. } => service.update.max_surge as usize,
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::StateVersion;
    use icefield_cluster::{Applied, Command};
    use icefield_spec::{ReplicaIndex, ServiceName, Timestamp};

    use super::*;
    use crate::declare::SpecVariant;

    #[test]
    fn detects_one_too_many_and_one_that_is_both() {
        let mut state = State::default();
        let spec = Box::new(SpecVariant::first().spec(3));
        assert!(matches!(
            state.apply(StateVersion::new(1), Command::Apply { at: Timestamp::EPOCH, spec, expect: None }),
            Applied::Done(_)
        ));
        assert_eq!(check(&state), Ok(()));
        let web: ServiceName = "web".parse().unwrap();
        let record = state.services.get_mut(&web).unwrap();
        record.rollout.surge = [5].map(ReplicaIndex::new).into();
        record.own = Some([0, 1].map(ReplicaIndex::new).into());
        assert_eq!(check(&state), Ok(()));
        state.services.get_mut(&web).unwrap().rollout.green = [6].map(ReplicaIndex::new).into();
        assert!(check(&state).unwrap_err().starts_with("web has 2 extra replicas"));
        state.services.get_mut(&web).unwrap().rollout.green.clear();
        state.services.get_mut(&web).unwrap().own = Some([0, 5].map(ReplicaIndex::new).into());
        assert_eq!(check(&state).unwrap_err(), "web/5 is both a regular and an extra replica");
    }
}
