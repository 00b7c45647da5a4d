//! Services in groups of five. The first requires a certain zone; the second must share that service's zone; the third
//! must not be in its zone; the replicas of the fourth must be on different nodes; and the fifth must not share a node
//! with the fourth.

use icefield_spec::{Affinity, Condition, Service};

use super::basic;
use crate::placement::fleet::{InitialFleet, name, service, zone};
use crate::placement::sizes::Sizes;

/// Generates services of the five kinds in turn.
pub(super) fn fleet(sizes: &Sizes) -> InitialFleet {
    let mut fleet = basic::nodes(sizes);
    for (number, replicas) in (0..).zip(sizes.split_apart()) {
        let mut service = service(number, replicas, basic::CPU, basic::MEMORY);
        rule(number, &mut service);
        fleet.add_service(name("service", number), &service);
    }
    fleet
}

fn rule(number: u32, service: &mut Service) {
    let near =
        |before: u32, label: &str| vec![Affinity { service: name("service", number - before), label: label.into() }];
    let rules = &mut service.rules;
    match number % 5 {
        0 => {
            rules.require.insert("zone".into(), Condition::one_of([zone(number / 5)]));
        }
        1 => rules.affinity = near(1, "zone"),
        2 => rules.anti_affinity = near(2, "zone"),
        3 => rules.anti_affinity = near(0, "node"),
        _ => rules.anti_affinity = near(1, "node"),
    }
}
