//! Rollouts of a fleet with one base for each host, as `import` declares it.

use std::cell::Cell;

use icefield_api::{ClusterVersion, RolloutAction, RolloutState, ServerHealth};
use icefield_cluster::{Command, view};
use icefield_spec::{Base, Millis, NixosContainer, Run, Spec, Update};

use crate::declare::{name, web};
use crate::system::system;
use crate::world::World;

const NODES: u32 = 7;

fn fleet(version: &str) -> Spec {
    let mut spec = web(NODES, "v1", 1);
    let update = Update {
        healthy_for: Millis::new(1_000),
        deadline: Millis::new(10_000),
        max_unavailable: 3,
        ..Base::default().update()
    };
    for (host, node) in &mut spec.nodes {
        node.machine.base = Some(host.clone());
        spec.bases.insert(
            host.clone(),
            Base { system: Some(system(version)), update: Some(update.clone()), ..Base::default() },
        );
    }
    spec
}

fn done(world: &World) -> usize {
    world.state.bases.values().filter(|base| base.rollout.state == RolloutState::Done).count()
}

fn switching(world: &World) -> Vec<&str> {
    let open = world.agents.iter().filter(|(_, agent)| agent.system.as_ref().is_some_and(|system| system.is_open()));
    open.map(|(node, _)| node.as_str()).collect()
}

fn settled() -> World {
    let mut world = World::new(NODES);
    world.agents.values_mut().for_each(|agent| agent.system = Some(Default::default()));
    world.apply(&fleet("v1"));
    world.until(120_000, |world| done(world) == 7 && world.is_settled());
    world
}

/// Makes n2, n3 and n4 the servers.
fn record_probes(world: &mut World, down: Option<&str>) {
    let presence =
        |server| (Some(server) != down).then_some(ServerHealth { supports: ClusterVersion::SUPPORTED, disk: None });
    world.seen.record_probes(["n2", "n3", "n4"].map(|server| (name(server), true, presence(server))), world.time());
}

#[test]
fn max_unavailable_counts_across_bases_and_servers_take_turns() {
    let mut world = settled();
    record_probes(&mut world, None);
    world.apply(&fleet("v2"));
    let most = Cell::new(0);
    world.until(120_000, |world| {
        let nodes = switching(world);
        assert!(nodes.iter().filter(|node| ["n2", "n3", "n4"].contains(node)).count() <= 1, "{nodes:?}");
        most.set(most.get().max(nodes.len()));
        done(world) == 7
    });
    assert_eq!(most.get(), 3);
}

#[test]
fn a_failed_canary_stops_the_other_bases_until_the_next_change() {
    let mut world = settled();
    world.apply(&fleet("bad"));
    world.run(90_000);
    let tried =
        world.state.systems.values().filter(|history| history.iter().any(|entry| entry.system == system("bad")));
    assert_eq!(tried.count(), 1);
    assert!(world.status().bases.iter().all(|base| base.rollout.state != RolloutState::Done));
    world.apply(&fleet("v2"));
    world.until(120_000, |world| done(world) == 7);
}

#[test]
fn an_empty_canary_is_blamed_when_replicas_do_not_start_on_it() {
    let on_three_nodes = |version: &str| {
        let mut spec = fleet(version);
        spec.nodes.retain(|node, _| node.as_str() < "n4");
        spec.bases.retain(|base, _| base.as_str() < "n4");
        spec.bases.values_mut().filter_map(|base| base.update.as_mut()).for_each(|update| update.max_unavailable = 1);
        spec.services = web(3, "v1", 6).services;
        spec
    };
    let mut world = World::new(3);
    world.agents.values_mut().for_each(|agent| agent.system = Some(Default::default()));
    world.apply(&on_three_nodes("v1"));
    world.until(120_000, |world| done(world) == 3 && world.is_settled());

    world.apply(&on_three_nodes("kernel-broken"));
    world.until(120_000, |world| world.state.bases["n1"].rollout.state == RolloutState::RolledBack);
    let message = |base: &str| world.state.bases[base].rollout.message.clone();
    assert!(message("n1").contains("does not start on n1"), "{}", message("n1"));
    assert_eq!(message("n2"), "base n1 has failed, before this one switched");
    world.until(60_000, |world| world.healthy("web") == 6 && world.state.nodes.values().all(|node| !node.draining));
    for (node, agent) in &world.agents {
        assert_eq!(agent.system.as_ref().unwrap().report.running, Some(system("v1")), "{node}");
    }
}

#[test]
fn no_replica_is_replaced_on_a_node_while_it_switches() {
    let with_web = |version: &str| Spec { services: web(NODES, version, NODES).services, ..fleet(version) };
    let mut world = settled();
    world.apply(&with_web("v1"));
    world.until(60_000, World::is_settled);
    world.apply(&with_web("v2"));
    world.until(300_000, |world| {
        for node in switching(world) {
            assert!(world.agents[node].node.processes.values().all(|process| process.is_healthy()), "{node}");
        }
        done(world) == 7 && world.is_settled()
    });
}

#[test]
fn a_plan_counts_the_drivers_that_a_base_brings_and_the_service_waits_for_them() {
    let mut world = settled();
    world.apply(&Spec { services: Default::default(), ..fleet("v1") });
    world.until(60_000, |world| world.state.services.is_empty());
    let mut spec = fleet("stuck");
    spec.services.get_mut("web").unwrap().unit.run =
        Run::Nixos(Box::new(NixosContainer { ephemeral: true, ..Default::default() }));
    let unplaced = |spec: &Spec| view::plan_report(&world.state, &spec.clone().resolve()).unplaced.len();
    assert_eq!(unplaced(&spec), 1);
    spec.bases.get_mut("n3").unwrap().drivers = vec!["nixos".into()];
    assert_eq!(unplaced(&spec), 0);

    world.apply(&spec);
    world.run(15_000);
    assert_eq!(world.rollout(), RolloutState::Progressing);
    let summary = world.summary().join("\n");
    assert!(summary.contains("waiting for a new system that has its driver"), "{summary}");
    world.until(60_000, |world| world.rollout() != RolloutState::Progressing);
}

#[test]
fn no_server_switches_while_another_is_down() {
    let mut world = settled();
    record_probes(&mut world, Some("n4"));
    world.apply(&fleet("v2"));
    world.run(90_000);
    let waiting = world.state.bases.iter().filter(|(_, base)| base.rollout.state != RolloutState::Done);
    assert_eq!(waiting.map(|(base, _)| base.as_str()).collect::<Vec<_>>(), ["n2", "n3"]);
    record_probes(&mut world, None);
    world.until(120_000, |world| done(world) == 7);
}

#[test]
fn a_node_on_another_system_is_never_a_success() {
    let mut world = settled();
    world.agents.get_mut("n1").unwrap().system.as_mut().unwrap().report.running = Some(system("manual"));
    world.until(10_000, |world| world.status().bases[0].outcome() == RolloutState::Failed);
    assert!(
        world.status().bases[0].rollout.message.contains("n1 was switched manually; `icefield rollout retry base/n1`")
    );

    let step = view::base_step(&world.state, &world.seen, &name("n1"), RolloutAction::Retry);
    world.propose(Command::Base { at: world.time(), base: name("n1"), to: None, seen: None, step });
    world.until(30_000, |world| world.status().bases[0].updated == 1);
    assert_eq!(world.status().bases[0].outcome(), RolloutState::Done);

    world.agents.remove("n2");
    world.until(120_000, |world| world.state.nodes["n2"].lost);
    let mut spec = fleet("v2");
    let mut absent = spec.nodes["n7"].clone();
    absent.machine.base = Some(name("n8"));
    spec.nodes.insert(name("n8"), absent);
    spec.bases.insert(name("n8"), spec.bases["n7"].clone());
    world.apply(&spec);
    world.run(60_000);
    let bases = world.status().bases;
    let open = bases.iter().filter(|base| base.outcome() != RolloutState::Done || base.pending > 0);
    assert_eq!(open.map(|base| base.name.as_str()).collect::<Vec<_>>(), ["n2", "n8"]);
}
