//! Agents that are older than their servers.

use icefield_api::{ClusterVersion, ServerHealth};
use icefield_cluster::Applied;
use icefield_spec::{Port, Revision};
use serde_json::{from_value, json};

use crate::declare::{name, web};
use crate::world::World;

#[test]
fn a_node_that_cannot_read_its_config_has_a_condition_and_gets_no_new_replicas() {
    let mut world = World::settled(&web(3, "v1", 3));
    // Conditions are recorded only while the leader sees a quorum.
    let health = ServerHealth { supports: ClusterVersion::SUPPORTED, disk: None };
    world.seen.record_probes([(name("s1"), true, Some(health))], world.time());
    let set = |world: &mut World, reason: Option<&str>| {
        world.agents.get_mut("n1").unwrap().unreadable_config = reason.map(Into::into);
        world.run(60_000);
        serde_json::to_string(&world.status().conditions).unwrap()
    };
    let conditions = set(&mut world, Some("unknown field `swap`"));
    assert!(conditions.contains("n1") && conditions.contains("unknown field `swap`"), "{conditions}");

    world.apply(&web(3, "v1", 9));
    world.until(20_000, |world| world.healthy("web") == 9);
    assert_eq!(world.state.placed.on_node("n1").count(), 1);

    assert_eq!(set(&mut world, None), "[]");
    world.apply(&web(3, "v1", 12));
    world.until(20_000, |world| world.healthy("web") == 12);
    assert_eq!(world.state.placed.on_node("n1").count(), 4);
}

/// This also gives `replay.rs` the commands and the parts of a config that no other short test has.
#[test]
fn commands_that_only_keep_records_start_no_generation() {
    let mut spec = web(1, "v1", 1);
    let gps = json!({ "kind": "gps", "receiver": { "device": "/dev/ttyS0", "baud": 9_600, "gpsd": false }, "latency": "100ms" });
    spec.bases = from_value(json!({ "std": { "time": gps } })).unwrap();
    spec.log_sinks = from_value(json!({ "all": { "to": { "kind": "command", "command": ["cat"] } } })).unwrap();
    spec.mesh = Some(Box::default());
    spec.services.get_mut("web").unwrap().unit.ports = [(name("http"), Port::Dynamic)].into();
    let machine = &mut spec.nodes.get_mut("n1").unwrap().machine;
    machine.base = Some(name("std"));
    machine.labels.insert("zone".into(), "a".into());
    let mut world = World::new(1);
    world.apply(&spec);
    world.run(1_000);
    let generation = world.state.nodes["n1"].generation;

    let at = world.time();
    let path = "/nix/store/00000000000000000000000000000000-web";
    for command in [
        json!({ "command": "closure", "root": path, "closure": { "manifest": path, "tenants": [], "published": at } }),
        json!({ "command": "silence", "at": at, "request": { "subject": "web", "duration": "1h" } }),
        json!({ "command": "notified", "receiver": Revision::of("webhook"), "firing": [] }),
        json!({ "command": "audit", "facts": { "at": at, "actor": "anna", "from": "", "operation": "apply", "subject": "", "outcome": "ok" } }),
    ] {
        let outcome = world.propose(from_value(command).unwrap());
        assert!(matches!(outcome, Applied::Done(_) | Applied::Unchanged(_)), "{outcome:?}");
    }
    assert_eq!(world.state.nodes["n1"].generation, generation);
}
