//! Properties of preemption.

use icefield_spec::ServiceName;
use proptest::prelude::*;

use crate::cases::{fleet, fleet_without_transients};
use crate::checker::{demand_of, is_preempted, takes};
use crate::config;
use crate::fleet::name;

proptest! {
    #![proptest_config(config())]

    #[test]
    fn only_lower_priorities_are_preempted_and_the_preemptor_is_placed(fleet in fleet()) {
        let solution = fleet.solve();
        let after = fleet.after(&solution);
        for change in solution.changes.iter().filter(|change| is_preempted(change)) {
            let words = change.reason.trim_start_matches("preempted by ");
            let winner: ServiceName = name(words.split(',').next().unwrap());
            let priority = demand_of(&fleet, &change.replica).unwrap().priority;
            prop_assert!(fleet.services[&winner].iter().any(|demand| demand.priority > priority), "{change:?}");
            let left = fleet.placement.get(&change.replica).unwrap();
            let mut winners = after.placement.service(winner.as_str()).filter(|(_, at)| at.node == left.node);
            let new = winners.any(|(index, at)| fleet.placement.at(&winner, index).is_none_or(|old| old.node != at.node));
            prop_assert!(new, "{change:?}");
        }
    }

    #[test]
    fn nothing_is_nowhere_for_which_lower_priorities_could_leave_a_node(fleet in fleet_without_transients()) {
        let solution = fleet.solve();
        let after = fleet.after(&solution);
        for unplaced in &solution.unplaced {
            let demand = demand_of(&fleet, &unplaced.replica).unwrap();
            // Preemption does not help against a service's own rules, a quota, or replicas that are near but on another node.
            let quota = demand.namespace.as_ref().and_then(|namespace| fleet.quotas.get(namespace));
            let keeps_apart = fleet.services.values().flatten().any(|demand| !demand.rules.anti_affinity.is_empty());
            if fleet.services[&unplaced.replica.service].len() > 1 || quota.is_some() || keeps_apart {
                continue;
            }
            let priority = demand.priority;
            for node in after.hosts.keys() {
                let mut without = after.clone();
                for (id, at) in after.placement.iter() {
                    if at.node == *node && demand_of(&fleet, &id).is_some_and(|demand| demand.priority < priority) {
                        without.placement.remove(&id);
                    }
                }
                prop_assert!(!takes(&without, &unplaced.replica, node), "{} on {node}", unplaced.replica);
            }
        }
    }
}
