//! Declared traffic draws services to the same nodes, within the hard rules.

use std::collections::BTreeSet;

use icefield_placement::{Demand, Effort, Solution};
use icefield_spec::{Affinity, Bytes};

use crate::fleet::{Fleet, demand, host, name};

/// Returns six nodes and the services `api` and `web`, with two replicas each, that do not talk yet.
fn without_traffic() -> Fleet {
    let mut fleet = Fleet::default();
    for number in 0..6 {
        fleet.add_host(host(&format!("n{number}"), &[]));
    }
    fleet.add_service("api", [demand(2)]).add_service("web", [demand(2)]);
    fleet
}

fn talking_to(other: &str) -> Demand {
    let mut caller = demand(2);
    caller.rules.talks_to.insert(name(other), Bytes::new(20 << 20));
    caller
}

/// Returns the number of nodes that have replicas.
fn nodes_in_use(fleet: &Fleet) -> usize {
    fleet.placement.iter().map(|(_, at)| &at.node).collect::<BTreeSet<_>>().len()
}

#[test]
fn services_meet_whichever_declares_the_traffic() {
    assert_eq!(nodes_in_use(&without_traffic().after(&without_traffic().solve())), 4);
    for (caller, callee) in [("web", "api"), ("api", "web")] {
        let mut fleet = without_traffic();
        fleet.add_service(caller, [talking_to(callee)]);
        let placed = fleet.after(&fleet.solve());
        assert_eq!(nodes_in_use(&placed), 2);
        let explanation = placed.engine().explain_service(&name(callee)).remove(0);
        let part = explanation.score.iter().find(|part| part.rule == format!("traffic with {caller}"));
        assert_eq!(part.map(|part| part.points), Some(10.0));
    }
}

#[test]
fn a_hard_rule_outweighs_any_traffic() {
    let mut web = talking_to("api");
    web.rules.talks_to.insert(name("api"), Bytes::new(1 << 50));
    web.rules.anti_affinity = vec![Affinity { service: name("api"), label: "node".into() }];
    let mut fleet = without_traffic();
    fleet.add_service("web", [web]);
    assert_eq!(nodes_in_use(&fleet.after(&fleet.solve())), 4);
}

#[test]
fn new_traffic_moves_replicas_only_in_a_search_for_a_better_layout() {
    let mut fleet = without_traffic().after(&without_traffic().solve());
    fleet.add_service("web", [talking_to("api")]);
    assert!(fleet.solve().changes.is_empty());
    let effort = Effort { seed: 1, threads: 1, steps: Some(20_000), moves: None, stop: &|| false, spent: None };
    let found = fleet.engine().improve(&effort, &mut |_| {});
    let gain = found.before.points() - found.after.points();
    assert!((19.9..20.0).contains(&gain), "{found:?}");
    assert_eq!(nodes_in_use(&fleet.after(&Solution { changes: found.changes, ..fleet.solve() })), 2);
}
