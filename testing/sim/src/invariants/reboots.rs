//! No machine reboots into a new system while it runs replicas that could be evicted, unless a user has uncordoned it meanwhile.

use icefield_cluster::State;
use icefield_placement::ReplicaId;
use icefield_spec::Name;

pub(crate) const NAME: &str = "nodes are drained before a reboot";

/// Checks that a machine which has just restarted for its system had no replicas. `running` has those that ran on it.
pub(crate) fn check(state: &State, node: &Name, running: &[ReplicaId]) -> Result<(), String> {
    let must_stay =
        |replica: &ReplicaId| state.spec.as_ref().is_some_and(|spec| spec.is_interrupted_by_reboots(&replica.service));
    match running.iter().find(|replica| !must_stay(replica)) {
        Some(replica) if state.nodes.get(node).is_some_and(|node| node.draining) => {
            Err(format!("{node} rebooted into a new system while {replica} ran on it"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::sample::Fleet;

    #[test]
    fn detects_a_replica_that_was_there() {
        let mut fleet = Fleet::of(2);
        let running = ["web/0".parse::<ReplicaId>().unwrap()];
        let node = fleet.node(0);
        assert_eq!(check(&fleet.state, &node, &running), Ok(()), "nobody had drained it");
        fleet.state.nodes.get_mut(&node).unwrap().draining = true;
        assert_eq!(check(&fleet.state, &node, &[]), Ok(()));
        assert!(check(&fleet.state, &node, &running).is_err());
    }
}
