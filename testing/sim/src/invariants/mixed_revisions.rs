//! The replicas of a service have different revisions only during a rollout. This includes a new version of a secret.

use icefield_api::RolloutState;
use icefield_cluster::State;
use icefield_spec::ReplicaIndex;

pub(crate) const NAME: &str = "no mixed revisions without a rollout";

/// Checks that all of a service's regular replicas have the same revision, unless a rollout is in progress or has stopped.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let Some(spec) = &state.spec else { return Ok(()) };
    for (name, record) in &state.services {
        let Some(service) = spec.services.get(name) else {
            continue;
        };
        if record.rollout.state != RolloutState::Done {
            continue;
        }
        let own = |index: ReplicaIndex| {
            record.own.as_ref().map_or(index.is_among_first(service.replicas), |own| own.contains(&index))
        };
        let mut placed = state.placed.placement().service(name.as_str()).filter(|(index, _)| own(*index));
        if let Some((index, other)) = placed.find(|(_, assignment)| assignment.revision != record.target) {
            let other = other.revision.short();
            let target = record.target.short();
            return Err(format!("{name}/{index} is at revision {other}, but the target of {name} is {target}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use icefield_cluster::Command;
    use icefield_placement::{Assignment, Change, ChangeKind, ReplicaId};
    use icefield_spec::{ServiceName, Timestamp};

    use super::*;
    use crate::declare::node_name;
    use crate::invariants::sample::Fleet;

    #[test]
    fn detects_a_replica_of_another_revision() {
        let mut fleet = Fleet::of(3);
        let web: ServiceName = "web".parse().unwrap();
        let revision = fleet.state.spec.as_ref().unwrap().services["web"].revision();
        let to = Assignment { node: node_name(0), revision, ports: Default::default() };
        let replica = ReplicaId::new(web.clone(), ReplicaIndex::new(0));
        let kind = ChangeKind::Place { to };
        let change = Change { replica, kind, reason: String::new() };
        let seen = fleet.state.version;
        fleet.done(Command::Place { at: Timestamp::EPOCH, seen, changes: vec![change] });
        let record = fleet.state.services.get_mut(&web).unwrap();
        record.rollout.state = RolloutState::Done;
        assert_eq!(check(&fleet.state), Ok(()));
        fleet.state.services.get_mut(&web).unwrap().target = icefield_spec::Revision::of("another");
        assert!(check(&fleet.state).unwrap_err().starts_with("web/0 is at revision"));
    }
}
