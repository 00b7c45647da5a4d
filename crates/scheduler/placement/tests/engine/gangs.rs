//! The replicas of a gang are placed all at once, or not at all.

use std::collections::BTreeSet;

use icefield_placement::{ChangeKind, Demand, Schedulability};
use icefield_spec::{Affinity, Cpu};
use proptest::prelude::*;

use crate::fleet::{Fleet, demand, host, name};

/// Returns nodes with four cores in these racks.
fn racks(racks: &[&str]) -> Fleet {
    let mut fleet = Fleet::default();
    for (number, rack) in racks.iter().enumerate() {
        fleet.add_host(host(&format!("n{number}"), &[("rack", rack)]));
    }
    fleet
}

fn cores(replicas: u32, cores: u64) -> Demand {
    Demand { cpu: Cpu::from_millis(1_000 * cores), ..demand(replicas) }
}

/// Returns the gang of the service `sim`.
fn gang(replicas: u32, each: u64, within: Option<&str>) -> Demand {
    let mut gang = cores(replicas, each);
    gang.rules.gang = true;
    gang.rules.affinity =
        within.iter().map(|label| Affinity { service: name("sim"), label: (*label).into() }).collect();
    gang
}

fn nodes_of(fleet: &Fleet, service: &str) -> Vec<String> {
    fleet.placement.service(service).map(|(_, at)| at.node.to_string()).collect()
}

fn solved(fleet: &Fleet) -> Fleet {
    fleet.after(&fleet.solve())
}

#[test]
fn gang_that_does_not_fit_leaves_the_capacity_to_others() {
    let mut fleet = racks(&["a", "a", "a"]);
    fleet.add_service("sim", [gang(4, 3, None)]).add_service("web", [cores(3, 2)]);
    let solution = fleet.solve();
    assert_eq!((nodes_of(&fleet.after(&solution), "web").len(), solution.unplaced.len()), (3, 4));

    fleet.add_service("web", [cores(0, 2)]);
    let reason = fleet.solve().unplaced[0].reasons[0].clone();
    assert_eq!((reason.rule.as_str(), reason.nodes), ("gang of 4", 3));
    assert_eq!(reason.fix, "add capacity for 4, where only 3 can fit, or drop gang");
    assert_eq!(fleet.engine().explain_service(&name("sim"))[0].excluded, [reason]);
    fleet.add_host(host("more", &[]));
    assert_eq!(nodes_of(&solved(&fleet), "sim").len(), 4);
}

#[test]
fn gang_goes_to_the_rack_that_fits_all_replicas() {
    let mut fleet = racks(&["a", "a", "b", "c", "c", "c"]);
    fleet.add_service("sim", [gang(3, 3, Some("rack"))]);
    assert_eq!(nodes_of(&solved(&fleet), "sim"), ["n3", "n4", "n5"]);
    fleet.add_service("sim", [gang(4, 3, Some("rack"))]);
    assert_eq!(
        fleet.solve().unplaced[0].reasons[0].fix,
        "add capacity for 4 in one rack, where only 3 can fit, or drop gang"
    );
}

#[test]
fn a_gang_evicts_others_only_if_all_its_replicas_then_fit() {
    let mut fleet = racks(&["a", "a", "a"]);
    fleet.add_service("batch", [Demand { priority: -1, ..cores(3, 4) }]);
    let mut fleet = solved(&fleet);
    fleet.add_service("sim", [gang(4, 4, None)]);
    assert_eq!(fleet.solve().changes, []);
    fleet.add_service("sim", [gang(2, 4, Some("rack"))]);
    let fleet = solved(&fleet);
    assert_eq!((nodes_of(&fleet, "sim").len(), nodes_of(&fleet, "batch").len()), (2, 1));
}

#[test]
fn the_survivors_of_a_gang_stay_while_the_lost_replicas_wait_together() {
    let mut fleet = racks(&["a", "a"]);
    fleet.add_service("sim", [gang(4, 2, None)]);
    let mut fleet = solved(&fleet);
    fleet.host("n0").schedulability = Schedulability::Lost;
    assert!(
        fleet.solve().unplaced[0]
            .reasons
            .iter()
            .all(|reason| reason.fix.ends_with("2 replicas that must be placed together"))
    );
    fleet.add_host(host("small", &[])).host("small").cpu = Cpu::from_millis(2_000);
    let solution = fleet.solve();
    assert!(solution.changes.iter().all(|change| matches!(change.kind, ChangeKind::Remove { .. })), "{solution:?}");
    let mut fleet = fleet.after(&solution);
    assert_eq!(nodes_of(&fleet, "sim"), ["n1", "n1"]);
    fleet.add_host(host("new", &[]));
    assert_eq!(nodes_of(&solved(&fleet), "sim").len(), 4);
}

proptest! {
    #[test]
    fn gang_is_placed_if_and_only_if_it_fits_one_rack(
        nodes in prop::collection::vec((0..12_u8, 1..=8_u64), 1..30),
        replicas in 1..12_u32,
        each in 1..=4_u64,
    ) {
        let mut fleet = Fleet::default();
        for (number, (rack, cores)) in nodes.iter().enumerate() {
            let node = format!("n{number}");
            fleet.add_host(host(&node, &[("rack", &rack.to_string())])).host(&node).cpu = Cpu::from_millis(1_000 * cores);
        }
        fleet.add_service("sim", [gang(replicas, each, Some("rack"))]);
        let room = |rack| nodes.iter().filter(|node| node.0 == rack).map(|node| node.1 / each).sum::<u64>();
        let fits = (0..12).any(|rack| room(rack) >= replicas.into());
        let fleet = solved(&fleet);
        let placed = nodes_of(&fleet, "sim");
        let used: BTreeSet<u8> = placed.iter().map(|node| nodes[node[1..].parse::<usize>().unwrap()].0).collect();
        prop_assert_eq!((placed.len(), used.len()), if fits { (replicas as usize, 1) } else { (0, 0) });
        prop_assert_eq!(fleet.solve().changes, []);
    }
}
