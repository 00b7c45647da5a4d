//! Vertical autoscaling.

use std::collections::BTreeMap;

use icefield_api::ResizeReason;
use icefield_autoscale::overload::Load;
use icefield_cluster::state::SizeChange;
use icefield_cluster::{Applied, Command};
use icefield_spec::{Autoscale, Autosize, Bounds, Bytes, Cpu, Millis, Port, Prefer, Quota, Rules, Service, Size, Spec};
use proptest::prelude::*;

use crate::declare::{name, service, spec, store};
use crate::world::World;

/// The time for which a move against overload is counted.
const DAY: Millis = Millis::new(30_000);

fn size(millis: u64, mebibytes: u64) -> Size {
    Size { cpu: Cpu::from_millis(millis), memory: Bytes::new(mebibytes << 20) }
}

fn auto(mut service: Service) -> Service {
    let min = size(10, 16);
    let max = size(4_000, 8_192);
    let cpu = Some(Bounds { min: min.cpu, max: max.cpu, recommend: false });
    let memory = Some(Bounds { min: min.memory, max: max.memory, recommend: false });
    service.unit.autosize = Some(Autosize { cpu, memory, day: Autoscale::DAY });
    service
}

fn want(world: &mut World, service: &str, to: Size) -> Applied {
    let from = world.state.services[service].desired_size(&world.state.spec.as_ref().unwrap().services[service].unit);
    let changes = vec![SizeChange { service: name(service), from, to, reason: ResizeReason::Use(to) }];
    world.propose(Command::Resize { at: world.time(), changes })
}

/// Returns the sizes of the replicas of "web" in their node configs, sorted.
fn sizes(world: &World) -> Vec<Size> {
    let plans = world.state.nodes.keys().filter_map(|node| world.state.node_config(node));
    let replicas = plans.flat_map(|generation| generation.config.replicas).filter(|(id, _)| id.service.name() == "web");
    let mut sizes: Vec<Size> = replicas.filter_map(|(_, replica)| replica.size).collect();
    sizes.sort();
    sizes
}

/// Returns a cluster with two nodes, in which all replicas of `declared` are on n1.
fn crowded(declared: &Spec) -> World {
    let mut world = World::new(2);
    let mut first = declared.clone();
    first.nodes.remove("n2");
    for spec in [&first, declared] {
        world.apply(spec);
        world.until(10_000, World::is_settled);
    }
    world
}

/// Tells the leader that each replica of some services uses so many cores, and a tenth more at its peak, and lets it act.
fn expect(world: &mut World, cores: &[(&str, f32)]) {
    let loads = cores.iter().map(|(service, cores)| (name(service), Load::new(*cores, cores / 10.0)));
    world.seen.loads.set(loads.collect(), DAY, world.time());
    world.run(8_000);
}

#[test]
fn replicas_grow_in_place_as_far_as_there_is_capacity() {
    let mut world = World::settled(&spec(1, &[("web", auto(service("v1", 3)))]));
    world.reset_counts();
    want(&mut world, "web", size(1_300, 128));
    assert!(world.state.waits_for_memory(&name("web")));
    world.run(3_000);
    // The third would fit, but only into the tenth of the node that stays free.
    assert_eq!(sizes(&world), [size(500, 128), size(1_300, 128), size(1_300, 128)]);
    assert!(!world.state.waits_for_memory(&name("web")));
    assert_eq!(world.status().services[0].size.as_ref().unwrap().waiting, 1);
    want(&mut world, "web", size(1_000, 32));
    world.run(3_000);
    assert_eq!((sizes(&world), world.fewest), (vec![size(1_000, 32); 3], 3));
    assert!(matches!(want(&mut world, "web", size(4_001, 32)), Applied::Unchanged(_)));
}

#[test]
fn a_replica_leaves_a_full_node_for_memory_but_not_for_cpu_and_never_its_neighbours() {
    let mut other = service("v1", 6);
    other.unit.memory = size(0, 1_024).memory;
    let mut world = crowded(&spec(2, &[("web", auto(service("v1", 1))), ("other", other)]));
    want(&mut world, "web", size(2_000, 64));
    world.run(5_000);
    assert_eq!((sizes(&world), world.node_of("web/0")), (vec![size(500, 64)], Some(name("n1"))));
    want(&mut world, "web", size(2_000, 4_096));
    world.until(5_000, |world| sizes(world) == [size(2_000, 4_096)]);
    assert_eq!((world.node_of("web/0"), world.state.placed.on_node("n1").count()), (Some(name("n2")), 6));
}

#[test]
fn a_replica_that_waits_for_more_cpu_than_any_node_has_still_moves_for_memory() {
    let mut other = service("v1", 6);
    other.unit.memory = size(0, 1_024).memory;
    let mut declared = spec(2, &[("web", auto(service("v1", 1))), ("other", other)]);
    declared.nodes.get_mut("n2").unwrap().machine.cpu = Cpu::from_millis(1_000);
    let mut world = crowded(&declared);
    want(&mut world, "web", size(2_000, 4_096));
    world.until(5_000, |world| sizes(world) == [size(500, 4_096)]);
    assert_eq!(world.node_of("web/0"), Some(name("n2")));
}

#[test]
fn the_capacity_of_a_replica_that_fits_nowhere_else_draws_no_other() {
    let sized = |mut service: Service, node: &str, mebibytes| {
        service.rules.prefer = vec![Prefer { label: "node".into(), value: node.into(), weight: 5 }];
        service.unit.memory = size(0, mebibytes).memory;
        service
    };
    let web = sized(auto(service("v1", 1)), "n1", 64);
    let api = sized(auto(service("v1", 1)), "n2", 4_096);
    let first = sized(service("v1", 1), "n1", 6_000);
    let second = sized(service("v1", 1), "n2", 1_000);
    let mut world = World::settled(&spec(2, &[("web", web), ("api", api), ("first", first), ("second", second)]));
    want(&mut world, "api", size(500, 8_192));
    want(&mut world, "web", size(500, 4_000));
    world.run(5_000);
    assert_eq!((world.node_of("web/0"), world.node_of("api/0")), (Some(name("n1")), Some(name("n2"))));
}

#[test]
fn only_replicas_with_a_chosen_cpu_leave_a_node_that_runs_short_of_it() {
    let mut web = auto(service("v1", 1));
    web.unit.ports.insert(name("http"), Port::Dynamic);
    let services = [("web", web), ("other", service("v1", 4)), ("db", auto(store("v1", 1)))];
    let mut world = crowded(&spec(2, &services));
    expect(&mut world, &[("web", 0.5), ("other", 0.3), ("db", 0.5)]);
    assert_eq!(world.state.placed.on_node("n2").count(), 0);
    expect(&mut world, &[("web", 0.5), ("other", 0.6), ("db", 1.0)]);
    let moved: Vec<String> = world.state.placed.on_node("n2").map(|(replica, _)| replica.to_string()).collect();
    assert_eq!(moved, ["web/0"]);
    let events = format!("{:?}", world.state.events);
    assert!(events.contains("n1 risks overload: its replicas use 3900m of 4 cpu, and 4165m at their peak"), "{events}");
    assert!(world.is_settled() && world.state.placed.get(&"web/0".parse().unwrap()).unwrap().ports.len() == 1);
}

#[test]
fn replicas_that_were_not_measured_count_with_their_sizes_against_taking_more() {
    let mut declared = spec(2, &[("web", auto(service("v1", 2)))]);
    let mut world = crowded(&declared);
    let mut new = service("v1", 1);
    new.unit.cpu = Cpu::from_millis(3_200);
    declared.services.insert(name("new"), new);
    world.apply(&declared);
    expect(&mut world, &[("web", 2.0)]);
    assert_eq!(world.state.placed.on_node("n2").count(), 1);
    expect(&mut world, &[("web", 2.0), ("new", 0.1)]);
    assert_eq!(world.state.placed.on_node("n2").count(), 2);
}

#[test]
fn no_replica_gives_up_a_preference_to_relieve_its_node() {
    let mut web = auto(service("v1", 2));
    web.rules =
        Rules { prefer: vec![Prefer { label: "node".into(), value: "n1".into(), weight: 5 }], ..Rules::default() };
    let mut world = crowded(&spec(2, &[("web", web)]));
    expect(&mut world, &[("web", 2.0)]);
    assert_eq!(world.state.placed.on_node("n2").count(), 0);
}

#[test]
fn a_replica_whose_move_costs_more_leaves_only_a_node_in_more_danger() {
    let mut web = auto(service("v1", 2));
    web.rules.move_cost = Some(100);
    let mut world = crowded(&spec(2, &[("web", web)]));
    let moved_at = |cores| {
        expect(&mut world, &[("web", cores)]);
        world.state.placed.on_node("n2").count()
    };
    assert_eq!([2.0, 2.5].map(moved_at), [0, 1]);
}

#[test]
fn one_replica_in_five_moves_in_a_day_and_one_at_a_time() {
    let mut web = auto(service("v1", 10));
    // So that nothing moves for the sake of the spread.
    web.rules.move_cost = Some(0);
    web.unit.cpu = Cpu::from_millis(100);
    let mut world = crowded(&spec(2, &[("web", web)]));
    world.reset_counts();
    let mut moved_after = |pause| {
        world.run(pause);
        expect(&mut world, &[("web", 0.6)]);
        world.state.placed.on_node("n2").count()
    };
    assert_eq!([0, 0, DAY.get()].map(&mut moved_after), [2, 2, 4]);
    assert_eq!(world.fewest, 9);
}

#[test]
fn growth_ends_at_the_quota() {
    let mut declared = spec(2, &[("shop/web", Service { namespace: Some(name("shop")), ..auto(service("v1", 2)) })]);
    declared.namespaces.insert(name("shop"), Quota { memory: Some(Bytes::new(200 << 20)), ..Quota::default() });
    let mut world = World::settled(&declared);
    want(&mut world, "shop/web", size(500, 128));
    world.run(3_000);
    assert_eq!(sizes(&world), [size(500, 64), size(500, 128)]);
}

#[test]
fn after_a_kill_a_replica_gets_the_memory_that_is_left_even_if_it_wants_more() {
    let mut declared = spec(2, &[("shop/web", Service { namespace: Some(name("shop")), ..auto(service("v1", 2)) })]);
    declared.namespaces.insert(name("shop"), Quota { memory: Some(Bytes::new(220 << 20)), ..Quota::default() });
    let mut world = World::settled(&declared);
    let own = world.node_of("shop/web/0").unwrap();
    world.agents.get_mut(&own).unwrap().killed = vec![("shop/web/0".parse().unwrap(), size(0, 64).memory)];
    world.run(3_000);
    assert_eq!(sizes(&world), [size(500, 92), size(500, 128)]);
}

#[test]
fn a_kill_doubles_the_memory_once_and_only_its_own_node_is_believed() {
    let mut world = World::settled(&spec(2, &[("web", auto(service("v1", 1)))]));
    let own = world.node_of("web/0").unwrap();
    let mut report = |is_own: bool, mebibytes: u64| {
        let agent = world.agents.iter_mut().find(|(node, _)| (**node == own) == is_own).unwrap().1;
        agent.killed = vec![("web/0".parse().unwrap(), Bytes::new(mebibytes << 20))];
        world.run(3_000);
        sizes(&world)[0].memory.get() >> 20
    };
    assert_eq!([report(false, 64), report(true, 4_000), report(true, 64)], [64, 64, 128]);
}

#[test]
fn containers_restart_for_other_memory_one_after_the_other() {
    let mut web = auto(service("v1", 4));
    web.unit.run = serde_json::from_str(r#"{"kind": "container", "image": "a", "command": ["serve", "v1"]}"#).unwrap();
    let mut world = World::settled(&spec(2, &[("web", web)]));
    world.reset_counts();
    want(&mut world, "web", size(900, 64));
    world.run(1_000);
    assert_eq!((sizes(&world), world.fewest), (vec![size(900, 64); 4], 4));
    want(&mut world, "web", size(900, 128));
    world.until(30_000, |world| sizes(world) == [size(900, 128); 4] && world.is_settled());
    assert_eq!(world.fewest, 3);
}

#[test]
fn a_service_begins_with_the_size_that_it_has_and_keeps_its_own_through_rollouts() {
    let mut fixed = service("v1", 2);
    fixed.unit.memory = size(0, 999).memory;
    let mut world = World::settled(&spec(2, &[("web", fixed)]));
    world.apply(&spec(2, &[("web", auto(service("v1", 2)))]));
    world.until(20_000, World::is_settled);
    assert_eq!(sizes(&world), [size(500, 999); 2]);
    want(&mut world, "web", size(700, 50));
    world.apply(&spec(2, &[("web", auto(service("v2", 3)))]));
    world.until(20_000, World::is_settled);
    assert_eq!(sizes(&world), [size(700, 50); 3]);
}

#[test]
fn a_rollback_brings_the_bounds_of_its_revision_back() {
    let mut world = World::settled(&spec(2, &[("web", auto(service("v1", 2)))]));
    let mut capped = auto(service("crash", 2));
    capped.unit.autosize.as_mut().and_then(|auto| auto.memory.as_mut()).unwrap().max = size(0, 64).memory;
    world.apply(&spec(2, &[("web", capped)]));
    world.until(60_000, World::is_rolled_back);
    let own = world.node_of("web/0").unwrap();
    world.agents.get_mut(&own).unwrap().killed = vec![("web/0".parse().unwrap(), size(0, 64).memory)];
    world.until(5_000, |world| sizes(world) == [size(500, 128); 2]);
    assert_eq!(world.status().services[0].size.as_ref().unwrap().requested, size(500, 128));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn whatever_is_wanted_no_replica_loses_its_place_and_moves_come_to_an_end(
        wishes in prop::collection::vec((0..3_usize, 10..4_000_u64, 16..8_192_u64, 0..3_000_u64), 1..12),
    ) {
        let services = [("web", auto(service("v1", 4))), ("api", auto(service("v1", 3))), ("db", auto(store("v1", 2)))];
        let mut world = World::settled(&spec(3, &services));
        let mut loads = BTreeMap::new();
        for (service, millis, mebibytes, pause) in wishes {
            loads.insert(name(services[service].0), Load::new(millis as f32 / 1e3, 0.1));
            world.seen.loads.set(loads.clone(), Millis::new(1), world.time());
            want(&mut world, services[service].0, size(millis, mebibytes));
            world.run(pause);
            let status = world.status();
            prop_assert!(status.nodes.iter().all(|node| node.cpu_used <= node.cpu && node.memory_used <= node.memory));
            prop_assert_eq!(world.state.placed.placement().iter().count(), 9);
        }
        world.run(30_000);
        let basis = world.state.basis;
        world.run(10_000);
        prop_assert!(world.is_settled() && world.state.basis == basis);
    }
}
