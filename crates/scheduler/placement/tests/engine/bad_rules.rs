//! Nonsensical rules and weights, which the engine must handle promptly.

use icefield_placement::{Assignment, Balance, Demand, Host, Weight};
use icefield_spec::{Affinity, Amount, Bytes, Condition, Cpu, Quota, ReplicaIndex, Spread};

use crate::fleet::{Fleet, demand, host, name};

fn three() -> Fleet {
    let mut fleet = Fleet::default();
    for (node, zone) in [("n1", "a"), ("n2", "a"), ("n3", "b")] {
        fleet.add_host(host(node, &[("zone", zone)]));
    }
    fleet
}

fn with(change: impl FnOnce(&mut Demand)) -> Demand {
    let mut demand = demand(3);
    change(&mut demand);
    demand
}

/// Solves `fleet` and returns the number of placed replicas, and the fixes for the others.
fn outcome(fleet: &Fleet) -> (usize, Vec<String>) {
    let solution = fleet.solve();
    let fixes = solution.unplaced.iter().flat_map(|unplaced| unplaced.reasons.iter().map(|reason| reason.fix.clone()));
    let mut fixes: Vec<_> = fixes.collect();
    fixes.sort();
    fixes.dedup();
    (fleet.after(&solution).placement.len(), fixes)
}

#[test]
fn a_spread_over_a_label_that_no_node_has() {
    let spread = |change: fn(&mut Spread)| {
        let mut fleet = three();
        let mut rack = Spread::over("rack");
        change(&mut rack);
        fleet.add_service("web", [with(|web| web.rules.spread = vec![rack])]);
        outcome(&fleet)
    };
    let none = Vec::<String>::new();
    assert_eq!(spread(|_| ()), (3, none));
    assert_eq!(spread(|rack| rack.max = Some(1)), (0, vec!["give n1 the label rack with a new value".into()]));
    assert_eq!(spread(|rack| rack.max_skew = Some(1)), (0, vec!["give n1 the label rack with a new value".into()]));
    // One replica may be on a node without a rack, as long as the others can still be in two racks.
    assert_eq!(spread(|rack| rack.min_domains = Some(2)), (1, vec!["lower min_domains of spread rack to 1".into()]));
}

#[test]
fn conditions_that_contradict_each_other() {
    let mut fleet = three();
    let never = Condition { at_least: Some(3), at_most: Some(2), ..Condition::default() };
    fleet.add_service(
        "a",
        [with(|web| {
            web.rules.require.insert("zone".into(), never);
        })],
    );
    let never = Condition { exists: Some(false), ..Condition::one_of(["a"]) };
    fleet.add_service(
        "b",
        [with(|web| {
            web.rules.require.insert("zone".into(), never);
        })],
    );
    assert_eq!(outcome(&fleet), (0, vec!["drop require zone".into()]));
}

#[test]
fn a_replica_that_is_larger_than_any_node() {
    let mut fleet = three();
    fleet.add_service("web", [with(|web| web.resources = [("gpu".to_owned(), Amount::Count(u64::MAX))].into())]);
    let (placed, fixes) = outcome(&fleet);
    assert_eq!((placed, fixes.len()), (0, 1));
    assert!(fixes[0].starts_with("give n1 ") && fixes[0].contains(" more gpu"), "{fixes:?}");
}

#[test]
fn affinity_cycle() {
    let mut fleet = three();
    let near = |other: &str| vec![Affinity { service: name(other), label: "zone".into() }];
    for (service, other) in [("a", "b"), ("b", "c"), ("c", "a")] {
        fleet.add_service(service, [with(|demand| demand.rules.affinity = near(other))]);
    }
    let (placed, fixes) = outcome(&fleet);
    assert_eq!((placed, fixes), (0, ["a", "b", "c"].map(|other| format!("drop affinity {other}")).to_vec()));
    // Once there is a replica of each service in the same zone, the others can join them.
    fleet.put("a/0", "n1", "one", &[]).put("b/0", "n2", "one", &[]).put("c/0", "n2", "one", &[]);
    assert_eq!(outcome(&fleet), (9, vec![]));
    fleet.add_service(
        "d",
        [with(|demand| {
            demand.rules.affinity = near("a");
            demand.rules.anti_affinity = near("a");
        })],
    );
    let (placed, fixes) = outcome(&fleet);
    assert_eq!((placed, fixes.is_empty()), (9, false));
}

#[test]
fn self_affinity_with_self_anti_affinity() {
    let mut fleet = three();
    let own = vec![Affinity { service: name("web"), label: "zone".into() }];
    let web = with(|web| {
        web.rules.affinity = own.clone();
        web.rules.anti_affinity = own.clone();
    });
    fleet.add_service("web", [web]);
    let (placed, fixes) = outcome(&fleet);
    assert_eq!(placed, 1);
    assert_eq!(fixes, ["drop affinity web", "drop anti_affinity web"]);
}

#[test]
fn the_lowest_and_the_highest_priority() {
    let mut fleet = three();
    let full = |priority| {
        with(|demand| {
            demand.priority = priority;
            demand.cpu = Cpu::from_millis(4000);
        })
    };
    fleet.add_service("low", [full(i32::MIN)]);
    fleet = fleet.after(&fleet.solve());
    fleet.add_service("high", [full(i32::MAX)]);
    let after = fleet.after(&fleet.solve());
    assert_eq!((after.placement.service("high").count(), after.placement.service("low").count()), (3, 0));
}

#[test]
fn quotas_of_nothing_and_of_everything() {
    let mut fleet = three();
    fleet.add_service("web", [with(|web| web.namespace = Some(name("team")))]);
    let everything = Quota {
        replicas: Some(u32::MAX),
        cpu: Some(Cpu::from_millis(u64::MAX)),
        memory: Some(Bytes::new(u64::MAX)),
        resources: [("gpu".to_owned(), Amount::Count(u64::MAX))].into(),
        ..Quota::default()
    };
    fleet.quotas.insert(name("team"), everything);
    fleet.quotas.insert(name("nobody"), Quota::default());
    assert_eq!(outcome(&fleet), (3, vec![]));
    fleet.quotas.insert(name("team"), Quota { replicas: Some(0), ..Quota::default() });
    assert_eq!(outcome(&fleet), (0, vec!["raise the quota of namespace team to 1 replica".into()]));
}

#[test]
fn moving_replica_without_free_capacity() {
    let mut fleet = three();
    fleet.objective.transient.extend(["memory".into(), "nothing".into()]);
    fleet.add_service("web", [with(|web| web.memory = Bytes::new(8 << 30))]);
    fleet = fleet.after(&fleet.solve());
    fleet.host("n1").taints.insert("old".into());
    fleet.add_service("other", [demand(1)]);
    // web/0 must leave n1 and has nowhere to go. Until it has left, its memory on n1 is not free for others.
    fleet.services.get_mut("other").unwrap()[0].rules.tolerate = vec!["old".into()];
    let solution = fleet.solve();
    assert_eq!((solution.changes.len(), solution.unplaced.len()), (1, 2));
}

#[test]
fn extreme_weights() {
    let mut fleet = three();
    for weight in [Weight { factor: u64::MAX, shift: 0 }, Weight { factor: u64::MAX, shift: 200 }, Weight::default()] {
        fleet.objective.soft_reserve = ["cpu", "memory", "none"].map(|name| (name.to_owned(), weight)).into();
        let pair = |resource: &str, with: &str| {
            let resource = resource.to_owned();
            let with = with.to_owned();
            Balance { resource, with, target: u64::MAX, ratio: u64::MAX, weight }
        };
        fleet.objective.balance =
            vec![pair("cpu", "memory"), pair("memory", "cpu"), pair("none", "cpu"), pair("cpu", "cpu")];
        let node = |node: &str| Host {
            reserve: icefield_spec::Reserve { cpu: Cpu::from_millis(u64::MAX), ..Default::default() },
            ..Host::new(name(node), Cpu::from_millis(u64::MAX), Bytes::new(u64::MAX))
        };
        fleet.add_host(node("n4")).add_host(node("n5"));
        fleet.add_service(
            "web",
            [with(|web| {
                web.cpu = Cpu::from_millis(u64::MAX);
                web.memory = Bytes::new(u64::MAX);
            })],
        );
        fleet.add_service("small", [demand(20)]);
        assert_eq!(fleet.solve().unplaced.len(), 1, "{weight:?}");
        assert!(fleet.engine().explain(&"small/0".parse().unwrap()).is_some());
    }
}

#[test]
fn pins_to_unknown_nodes() {
    let mut fleet = three();
    fleet.add_service(
        "db",
        [with(|db| db.pins = [(ReplicaIndex::new(0), name("n9")), (ReplicaIndex::new(77), name("n1"))].into())],
    );
    fleet.put("db/0", "n8", "one", &[]);
    assert_eq!(outcome(&fleet), (2, vec!["give up the replica's data on n9".into()]));
    let at = Assignment { node: name("n9"), revision: demand(1).revision, ports: Default::default() };
    fleet.placement.insert("db/0".parse().unwrap(), at);
    assert_eq!(outcome(&fleet), (2, vec!["give up the replica's data on n9".into()]));
}

#[test]
fn a_million_replicas_with_every_rule_on_three_nodes() {
    let mut fleet = three();
    fleet.add_service("low", [with(|low| low.priority = -1)]);
    fleet = fleet.after(&fleet.solve());
    fleet.quotas.insert(name("team"), Quota { replicas: Some(10), ..Quota::default() });
    let limit = |label: &str| Spread { max_skew: Some(2), min_domains: Some(2), ..Spread::over(label) };
    let own = |label: &str| vec![Affinity { service: name("web"), label: label.into() }];
    let mut web = demand(1_000_000);
    web.priority = 1;
    web.namespace = Some(name("team"));
    web.rules.spread = vec![limit("zone"), limit("node")];
    fleet.add_service("web", [web.clone()]);
    assert_eq!(fleet.solve().unplaced.len(), 999_990);
    // Nearly nothing fits if the service must be in two zones and also all in one.
    web.namespace = None;
    web.rules.affinity = own("zone");
    web.rules.anti_affinity = own("node");
    fleet.add_service("web", [web]);
    assert!(fleet.solve().unplaced.len() >= 999_998);
}
