//! Breaks each rule once by hand, and checks that this violation is found and no other.

use std::sync::Arc;

use icefield_placement::{Demand, Exclusion, RuleKind, Schedulability, Unplaced};
use icefield_spec::{Affinity, Amount, Bytes, Condition, Cpu, Port, Quota, ReplicaIndex, Spread};

use crate::audit;
use crate::fleet::{Fleet, demand, host, name, ports};

/// Returns two nodes in zone x, one in zone y, and n4 without a zone. Service `a` is on n1 and n3.
fn fleet() -> Fleet {
    let mut fleet = Fleet::default();
    fleet.add_host(host("n1", &[("zone", "x")])).add_host(host("n2", &[("zone", "x")]));
    fleet.add_host(host("n3", &[("zone", "y")])).add_host(host("n4", &[]));
    fleet.add_service("a", [demand(2)]).put("a/0", "n1", "one", &[]).put("a/1", "n3", "one", &[]);
    fleet
}

/// Returns the violations with `a/1` on `node`, after a change of the fleet.
fn after(node: &str, change: impl FnOnce(&mut Fleet)) -> String {
    let mut fleet = fleet();
    change(fleet.put("a/1", node, "one", &[]));
    audit(&fleet, &[], true).join("; ")
}

/// Returns the violations with `a/1` on `node`, after a change of the demand of `a`.
fn with(node: &str, change: impl FnOnce(&mut Demand)) -> String {
    after(node, |fleet| change(a(fleet)))
}

fn a(fleet: &mut Fleet) -> &mut Demand {
    &mut fleet.services.get_mut("a").unwrap()[0]
}

fn rule(service: &str, label: &str) -> Vec<Affinity> {
    vec![Affinity { service: name(service), label: label.into() }]
}

fn nowhere(replica: &str) -> Unplaced {
    let reason =
        Exclusion { kind: RuleKind::Other, rule: "cpu".into(), nodes: 4, examples: Vec::new(), fix: String::new() };
    Unplaced { replica: replica.parse().unwrap(), reasons: Arc::new(vec![reason]) }
}

#[test]
fn each_wanted_replica_is_placed_or_reported_once() {
    assert_eq!(after("n3", |_| {}), "");
    assert_eq!(after("n5", |_| {}), "a/1: there is no node n5");
    assert_eq!(
        after("n3", |fleet| _ = fleet.put("a/2", "n2", "one", &[]).put("b/0", "n2", "one", &[])),
        "a/2 is not wanted; b/0 is not wanted"
    );
    assert_eq!(after("n3", |fleet| _ = fleet.put("a/1", "n3", "two", &[])), "a/1 on n3: has another revision");
    let second = Demand { cpu: Cpu::from_millis(9_000), ..demand(2) };
    assert_eq!(after("n3", |fleet| fleet.services.get_mut("a").unwrap().push(second)), "");

    let mut fleet = fleet();
    fleet.placement.remove(&"a/1".parse().unwrap());
    let reported = |unplaced: &[Unplaced]| audit(&fleet, unplaced, true).join("; ");
    assert_eq!(reported(&[]), "a/1 is neither placed nor reported as unschedulable");
    assert_eq!(reported(&[nowhere("a/1")]), "");
    for wrong in ["a/0", "a/1", "a/2", "b/0"] {
        assert_eq!(
            reported(&[nowhere("a/1"), nowhere(wrong)]),
            format!("{wrong} is wrongly reported as unschedulable")
        );
    }
    assert_eq!(
        reported(&[Unplaced { reasons: Arc::default(), ..nowhere("a/1") }]),
        "a/1 is reported as unschedulable without a reason"
    );
}

#[test]
fn a_node_must_admit_its_replicas() {
    let state = |schedulability, is_cold| {
        let mut fleet = fleet();
        fleet.host("n1").schedulability = schedulability;
        audit(&fleet, &[], is_cold).join("; ")
    };
    assert_eq!(state(Schedulability::Lost, false), "a/0 on n1: the node lets nothing stay");
    assert_eq!(state(Schedulability::Evicting, false), "a/0 on n1: the node lets nothing stay");
    assert_eq!(state(Schedulability::Cordoned, true), "a/0 on n1: the node takes nothing new");
    assert_eq!(state(Schedulability::Cordoned, false), "");
    assert_eq!(
        with("n3", |a| a.rules.require = [("zone".into(), Condition::one_of(["x"]))].into()),
        "a/1 on n3: require zone"
    );
    let taint = |fleet: &mut Fleet| fleet.host("n1").taints = ["old".into()].into();
    assert_eq!(after("n3", taint), "a/0 on n1: does not tolerate old");
    assert_eq!(after("n3", |fleet| (taint(fleet), a(fleet).rules.tolerate.push("old".into())).1), "");
    let pin = |node| with("n3", |a| a.pins = [(ReplicaIndex::new(0), name(node))].into());
    assert_eq!([pin("n1"), pin("n2")], ["", "a/0 on n1: is tied elsewhere"]);
}

#[test]
fn replicas_must_fit_beside_the_reserve() {
    let cpu = |millis| with("n1", |a| a.cpu = Cpu::from_millis(millis));
    assert_eq!([cpu(2_000), cpu(2_001)], ["", "cpu of n1: 4002 of 4000"]);
    assert_eq!(with("n1", |a| a.memory = Bytes::new(u64::MAX)), "memory of n1: 36893488147419103230 of 8589934592");
    let reserve = |millis| after("n3", |fleet| fleet.host("n1").reserve.cpu = Cpu::from_millis(millis));
    assert_eq!([reserve(3_750), reserve(3_751)], ["", "cpu of n1: 250 of 249"]);
    assert_eq!(
        after("n3", |fleet| fleet.host("n1").reserve.memory = Bytes::new(8 << 30)),
        "memory of n1: 268435456 of 0"
    );
    let cards = |has, kept| {
        after("n1", |fleet| {
            a(fleet).resources.insert("card".into(), Amount::Count(1));
            fleet.host("n1").resources.insert("card".into(), Amount::Count(has));
            fleet.host("n1").reserve.resources.insert("card".into(), Amount::Count(kept));
        })
    };
    assert_eq!([cards(2, 0), cards(1, 0), cards(2, 2)], ["", "card of n1: 2 of 1", "card of n1: 2 of 0"]);
}

#[test]
fn ports_are_as_declared_and_not_shared() {
    let numbered = |kind, [first, second]: [u16; 2], node| {
        after(node, |fleet| {
            a(fleet).ports = ports(&[("main", kind)]);
            fleet.put("a/0", "n1", "one", &[("main", first)]).put("a/1", node, "one", &[("main", second)]);
        })
    };
    assert_eq!(numbered(Port::Fixed(80), [80, 80], "n3"), "");
    assert_eq!(numbered(Port::Fixed(80), [80, 81], "n3"), "a/1 on n3: port main is 81");
    assert_eq!(numbered(Port::Fixed(80), [80, 80], "n1"), "a/1: port 80 of n1 is taken");
    assert_eq!(numbered(Port::Dynamic, [20_000, 20_001], "n1"), "");
    assert_eq!(numbered(Port::Dynamic, [20_000, 20_000], "n1"), "a/1: port 20000 of n1 is taken");
    assert_eq!(numbered(Port::Dynamic, [20_000, 19_999], "n1"), "a/1 on n1: port main is 19999");
    assert_eq!(
        after("n3", |fleet| _ = fleet.put("a/0", "n1", "one", &[("more", 20_000)])),
        "a/0 on n1: has other ports than it should"
    );
    assert_eq!(with("n3", |a| a.ports = ports(&[("main", Port::Dynamic)])).matches("has other ports").count(), 2);
}

#[test]
fn replicas_are_spread() {
    let alone = |node| with(node, |a| a.one_per_node = true);
    assert_eq!([alone("n2"), alone("n1")], ["", "a/0: more than one on n1; a/1: more than one on n1"]);
    let max = |node| with(node, |a| a.rules.spread = vec![Spread { max: Some(1), ..Spread::over("zone") }]);
    assert_eq!(
        [max("n3"), max("n2"), max("n4")],
        ["", "a/0: spread zone max 1; a/1: spread zone max 1", "a/1: n4 has no zone"]
    );
    let domains = |node| with(node, |a| a.rules.spread = vec![Spread { min_domains: Some(2), ..Spread::over("zone") }]);
    assert_eq!(
        [domains("n3"), domains("n2")],
        ["", "a/0: min_domains of zone, 2 placed; a/1: min_domains of zone, 2 placed"]
    );
    let mut partial = fleet();
    *a(&mut partial) = demand(3);
    a(&mut partial).rules.spread = vec![Spread { min_domains: Some(3), ..Spread::over("zone") }];
    assert_eq!(audit(&partial, &[nowhere("a/2")], true), [""; 0]);

    let skew = |fleet: &mut Fleet| a(fleet).rules.spread = vec![Spread { max_skew: Some(1), ..Spread::over("zone") }];
    assert_eq!([after("n3", skew), after("n2", skew)], ["", "a/0: skew over zone; a/1: skew over zone"]);
    // A zone without a node that admits the service does not count.
    assert_eq!(after("n2", |fleet| (skew(fleet), fleet.host("n3").schedulability = Schedulability::Lost).1), "");
    assert_eq!(after("n2", |fleet| (skew(fleet), fleet.host("n3").taints = ["old".into()].into()).1), "");
}

#[test]
fn services_attract_and_repel_each_other() {
    let b = |node, change: &dyn Fn(&mut Demand)| {
        let mut b = demand(1);
        change(&mut b);
        after("n3", |fleet| _ = fleet.add_service("b", [b]).put("b/0", node, "one", &[]))
    };
    let near = |label, node| b(node, &|b| b.rules.affinity = rule("a", label));
    assert_eq!([near("zone", "n2"), near("node", "n1")], ["", ""]);
    assert_eq!([near("node", "n2"), near("zone", "n4")], ["b/0: no a near by node", "b/0: no a near by zone"]);
    assert_eq!(b("n1", &|b| b.rules.affinity = rule("gone", "node")), "b/0: no gone near by node");
    let together = |node| with(node, |a| a.rules.affinity = rule("a", "zone"));
    assert_eq!(together("n2"), "");
    assert!(
        together("n3").starts_with("a/0: it is alone by zone")
            && together("n3").ends_with("a/1: its service is split by zone")
    );

    let apart = |label, node| b(node, &|b| b.rules.anti_affinity = rule("a", label));
    assert_eq!([apart("node", "n2"), apart("zone", "n4")], ["", ""]);
    assert_eq!(apart("zone", "n2"), "a/0: b is near by zone; b/0: a is near by zone");
    let itself = |node| with(node, |a| a.rules.anti_affinity = rule("a", "zone"));
    assert_eq!([itself("n4"), itself("n2")], ["", "a/0: a is near by zone; a/1: a is near by zone"]);
}

#[test]
fn quotas_hold() {
    let within = |quota| {
        let mut fleet = fleet();
        a(&mut fleet).namespace = Some(name("team"));
        a(&mut fleet).resources.insert("card".into(), Amount::Count(1));
        fleet.hosts.values_mut().for_each(|host| _ = host.resources.insert("card".into(), Amount::Count(1)));
        fleet.quotas.insert(name("team"), quota);
        assert_eq!(audit(&fleet, &[], true), audit(&fleet, &[], false));
        audit(&fleet, &[], true).join("; ")
    };
    let quota = |less: u32| Quota {
        replicas: Some(2 - less),
        cpu: Some(Cpu::from_millis((500 - less).into())),
        memory: Some(Bytes::new(((512 << 20) - less).into())),
        resources: [("card".into(), Amount::Count((2 - less).into()))].into(),
        ..Quota::default()
    };
    assert_eq!(within(quota(0)), "");
    assert_eq!(
        within(quota(1)),
        "2 replicas are in team; team needs 500 cpu; team needs 536870912 memory; team needs 2 card"
    );
}
