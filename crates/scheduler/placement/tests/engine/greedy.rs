//! The engine places everything that the simplest algorithm, first fit, places.

use std::collections::BTreeSet;

use icefield_placement::{Assignment, Placement, ReplicaId};
use icefield_spec::{ReplicaIndex, ServiceName};
use proptest::prelude::*;

use crate::cases::fleet_without_transients;
use crate::checker::{demand_of, free_ports, takes};
use crate::config;
use crate::fleet::Fleet;

/// Places each replica, in the order of names, on the first node by name that takes it. Returns the services of which
/// all replicas were placed.
fn placed_greedily(mut fleet: Fleet) -> BTreeSet<ServiceName> {
    let mut whole = BTreeSet::new();
    for (service, demands) in fleet.services.clone() {
        let indexes: BTreeSet<ReplicaIndex> = demands.iter().flat_map(|demand| demand.indexes.clone()).collect();
        let mut all = true;
        for replica in indexes.into_iter().map(|index| ReplicaId::new(service.clone(), ReplicaIndex::new(index.get())))
        {
            let node = fleet.hosts.keys().find(|node| takes(&fleet, &replica, node)).cloned();
            let demand = demand_of(&fleet, &replica).unwrap();
            let at = node.and_then(|node| {
                let host = &fleet.hosts[&node];
                let ports = free_ports(&fleet, demand, host)?;
                Some(Assignment { node, revision: demand.revision, ports: ports.into() })
            });
            match at {
                Some(at) => {
                    fleet.placement.insert(replica, at);
                }
                None => all = false,
            }
        }
        if all {
            whole.insert(service);
        }
    }
    whole
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn all_is_placed_that_first_fit_places(mut fleet in fleet_without_transients()) {
        fleet.placement = Placement::default();
        fleet.services.values_mut().flatten().for_each(|demand| demand.priority = 0);
        // Remove the services that first fit cannot place completely, until all the others can be placed.
        loop {
            let whole = placed_greedily(fleet.clone());
            let before = fleet.services.len();
            fleet.services.retain(|service, _| whole.contains(service));
            if fleet.services.len() == before {
                break;
            }
        }
        prop_assert_eq!(fleet.solve().unplaced, vec![]);
    }
}
