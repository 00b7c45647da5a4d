//! A drain, whether manual or for a reboot, never evicts a replica if too few would keep serving. As many may be unavailable as the
//! service's rollouts allow, but at least one.

use icefield_cluster::State;
use icefield_placement::ReplicaId;
use icefield_spec::{Name, Service, ServiceName};

use super::availability::Availability;

pub(crate) const NAME: &str = "drains respect max_unavailable";

/// Compares a newer state with the last one that `availability` has checked. The spec may have changed before or
/// after the drain's step.
pub(crate) fn check(availability: &Availability, state: &State) -> Result<(), String> {
    let (Some(before), Some(spec)) = (availability.before(), &state.spec) else { return Ok(()) };
    if state.version <= before.version {
        return Ok(());
    }
    for (name, service) in &spec.services {
        let Some(replica) = left(availability, before, state, name) else { continue };
        let declared = before.spec.as_ref().and_then(|spec| spec.services.get(name));
        let min_available =
            declared.map_or(min_available(service), |declared| min_available(declared).min(min_available(service)));
        let serving = availability.serving(state, name).count();
        if serving < min_available {
            let reason = state.placed.decision(&replica).map_or("", |decision| &decision.reason);
            return Err(format!(
                "{replica} was evicted ({reason}), leaving {serving} of {min_available} required replicas"
            ));
        }
    }
    Ok(())
}

/// Returns a replica that served and was moved away from a draining node.
fn left(availability: &Availability, before: &State, after: &State, service: &ServiceName) -> Option<ReplicaId> {
    let mut serving = availability.serving(before, service);
    serving.find_map(|(replica, assignment, well)| {
        // A replica that returns to a node where it still serves does not go down.
        let goes_down = || !availability.serving(after, service).any(|(serving, ..)| serving == replica);
        let has_left = has_left(after, &replica, &assignment.node) && goes_down();
        (has_left && availability.surely_served(well, after, &replica)).then_some(replica)
    })
}

/// True if a replica was moved away from a draining node, and not by a failover.
fn has_left(after: &State, replica: &ReplicaId, from: &Name) -> bool {
    let is_moved = after.placed.get(replica).is_some_and(|now| now.node != *from);
    is_moved
        && !after.unreachable.contains_key(from)
        && after.nodes.get(from).is_some_and(|node| node.draining && !node.lost)
}

/// Returns the number of replicas that must keep serving while a node is drained.
fn min_available(service: &Service) -> usize {
    service.replicas.saturating_sub(service.update.max_unavailable.max(1)) as usize
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use icefield_api::NodeAction;
    use icefield_cluster::Command;
    use icefield_placement::{Assignment, Change, ChangeKind};

    use icefield_spec::{ReplicaIndex, Timestamp};

    use super::*;
    use crate::declare::node_name;
    use crate::invariants::sample::Fleet;

    #[test]
    fn detects_two_that_leave_at_once() {
        let verdict = |moved: usize| {
            let mut fleet = Fleet::of(5);
            let web: ServiceName = "web".parse().unwrap();
            let revision = fleet.state.spec.as_ref().unwrap().services["web"].revision();
            let change = |fleet: &mut Fleet, changes| {
                let seen = fleet.state.version;
                fleet.done(Command::Place { at: Timestamp::EPOCH, seen, changes });
            };
            let to = |node| Assignment { node: node_name(node), revision, ports: Default::default() };
            let place = |at: usize| {
                let kind = ChangeKind::Place { to: to(at) };
                Change {
                    replica: ReplicaId::new(web.clone(), ReplicaIndex::new(at as u32)),
                    kind,
                    reason: String::new(),
                }
            };
            change(&mut fleet, (0..2).map(place).collect());
            for at in 0..2 {
                fleet.done(Command::Node { at: Timestamp::EPOCH, node: node_name(at), action: NodeAction::Drain });
            }
            let mut availability = Availability::default();
            for now in (0..10_000).step_by(20) {
                let one = |at: usize| {
                    (node_name(at), vec![(ReplicaId::new(web.clone(), ReplicaIndex::new(at as u32)), revision, true)])
                };
                availability.note(&[one(0), one(1)], now);
            }
            availability.check(&Arc::new(fleet.state.clone())).unwrap();
            let leave = |at: usize| {
                let kind = ChangeKind::Move { from: node_name(at), to: to(at + 2) };
                Change {
                    replica: ReplicaId::new(web.clone(), ReplicaIndex::new(at as u32)),
                    kind,
                    reason: "drained".into(),
                }
            };
            change(&mut fleet, (0..moved).map(leave).collect());
            check(&availability, &fleet.state)
        };
        assert_eq!(verdict(1), Ok(()));
        assert_eq!(verdict(2).unwrap_err(), "web/0 was evicted (drained), leaving 0 of 1 required replicas");
    }
}
