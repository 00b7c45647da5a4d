//! Replicas that are pinned to their node by a volume there.

use icefield_api::{
    ConditionKind, CopyState, NodeAction, StoredVolume, VolumeChoice, VolumeCopy, VolumeDetach, VolumeMetadata,
};
use icefield_cluster::state::VolumeStep;
use icefield_cluster::{Applied, Command};
use icefield_plan::{Epoch, VolumeId};
use icefield_spec::{Name, NamedVolume, Service, Spec, Volume, VolumeSource};

use crate::backups::{conditions, owner};
use crate::declare::{name, service, spec, store};
use crate::world::World;

fn databases(nodes: u32, version: &str) -> Spec {
    spec(nodes, &[("web", store(version, 2))])
}

#[test]
fn a_replica_waits_for_its_node() {
    let mut world = World::settled(&databases(3, "v1"));
    let home = world.node_of("web/0").unwrap();
    world.agents.get_mut(home.as_str()).unwrap().lose_power();
    world.until(10_000, |world| world.state.nodes[&home].lost);
    world.run(30_000);
    assert_eq!(world.node_of("web/0"), Some(home.clone()), "its data is nowhere else");
    let web = world.status().services.remove(0);
    assert_eq!(web.replicas[0].message, Some(format!("node {home} is lost")));
    world.agents.get_mut(home.as_str()).unwrap().powered = true;
    world.until(20_000, World::is_settled);
    assert_eq!(world.node_of("web/0"), Some(home));
}

#[test]
fn a_rollout_and_a_drain_leave_it_where_it_is() {
    let mut world = World::settled(&databases(3, "v1"));
    let home = world.node_of("web/1").unwrap();
    world.apply(&databases(3, "v2"));
    world.until(30_000, World::is_settled);
    assert_eq!(world.node_of("web/1").as_ref(), Some(&home));
    world.propose(Command::Node { at: world.time(), node: home.clone(), action: NodeAction::Drain });
    world.until(10_000, |world| world.node_of("web/1").is_none());
    world.propose(Command::Node { at: world.time(), node: home.clone(), action: NodeAction::Uncordon });
    world.until(10_000, World::is_settled);
    assert_eq!(world.node_of("web/1"), Some(home));
}

/// Returns the volumes that the running processes of `replica` were planned with.
pub(crate) fn data_of(world: &World, replica: &str) -> Vec<VolumeId> {
    let replica: icefield_placement::ReplicaId = replica.parse().unwrap();
    let nodes = world.agents.iter().filter(|(_, agent)| agent.node.processes.contains_key(&replica));
    let plans = nodes.filter_map(|(node, _)| world.state.offered_config(node));
    plans.flat_map(|offered| offered.config.replicas[&replica].volume_ids().into_values()).collect()
}

pub(crate) fn step(world: &mut World, step: VolumeStep) -> Applied {
    world.propose(Command::Volume { at: world.time(), step })
}

#[track_caller]
pub(crate) fn assert_refused(applied: Applied, reason: &str) {
    assert!(matches!(&applied, Applied::Rejected(refusal) if refusal.to_string().contains(reason)), "{applied:?}");
}

/// Starts a move to `node`, and plays its agent: it catches up with each volume, and then stores it.
pub(crate) fn move_volumes(world: &mut World, of: &str, node: &Name) {
    step(world, VolumeStep::Move { owner: owner(of), node: node.clone() });
    for (id, fetch) in world.state.node_config(node).unwrap().config.fetches {
        let copy = VolumeCopy { id, epoch: fetch.epoch, state: CopyState::CaughtUp };
        world.agents.get_mut(node).unwrap().copies.push(copy);
        world.run(3_000);
        let metadata = Some(VolumeMetadata::new(id, fetch.epoch, fetch.owner, fetch.key));
        world.agents.get_mut(node).unwrap().disk.insert(id, StoredVolume { metadata, mounted: false });
    }
}

#[track_caller]
pub(crate) fn assert_condition(world: &World, text: &str) {
    let conditions = world.status().conditions;
    assert!(conditions.iter().any(|condition| condition.to_string().contains(text)), "{conditions:#?}");
}

#[test]
fn a_replica_waits_for_an_undeclared_node_until_its_data_is_released() {
    let mut world = World::settled(&databases(3, "v1"));
    let home = world.node_of("web/1").unwrap();
    let before = data_of(&world, "web/1");
    let mut without = databases(3, "v1");
    without.nodes.remove(&home);
    world.apply(&without);
    world.run(20_000);
    assert_eq!(data_of(&world, "web/1"), []);
    assert_condition(&world, &format!("web/1 is waiting for its data on {home}, which is not declared"));

    world.apply(&databases(3, "v1"));
    world.until(20_000, World::is_settled);
    assert_eq!(data_of(&world, "web/1"), before);
    let release = || VolumeStep::Release { owner: "web/1".parse().unwrap() };
    assert!(matches!(step(&mut world, release()), Applied::Rejected(_)), "it is in service");

    world.apply(&without);
    world.run(5_000);
    step(&mut world, release());
    world.until(20_000, World::is_settled);
    assert_ne!(data_of(&world, "web/1"), before);
    assert!(world.agents[&home].disk.contains_key(&before[0]), "released data stays on its disk");
}

#[test]
fn a_service_that_was_dropped_or_scaled_down_gets_its_data_back() {
    let mut world = World::settled(&databases(3, "v1"));
    let before = data_of(&world, "web/1");
    for mistake in [spec(3, &[("wbe", store("v1", 2))]), spec(3, &[("web", store("v1", 1))])] {
        world.apply(&mistake);
        world.until(20_000, World::is_settled);
        world.apply(&databases(3, "v1"));
        world.until(20_000, World::is_settled);
        assert_eq!(data_of(&world, "web/1"), before);
    }
}

#[test]
fn a_key_is_dropped_only_after_a_command_that_names_it() {
    let mut world = World::settled(&databases(3, "v1"));
    let before = data_of(&world, "web/0");
    let mut renamed = service("v1", 2);
    renamed.unit.volumes.insert(name("pgdata"), Volume::default());
    let renamed = spec(3, &[("web", renamed)]);
    assert_refused(world.apply(&renamed), "icefield volume detach web data");
    assert_refused(world.apply(&spec(3, &[("web", service("v1", 2))])), "would start without it");

    step(&mut world, VolumeStep::Detach(VolumeDetach { service: name("web"), key: name("data") }));
    world.apply(&renamed);
    world.until(30_000, World::is_settled);
    assert_ne!(data_of(&world, "web/0"), before);
}

#[test]
fn a_renamed_service_takes_over_its_named_volume() {
    let named = Some(NamedVolume { name: name("orders"), volume: name("data") });
    let db = icefield_spec::Service { named_volume: named, ..store("v1", 1) };
    let mut world = World::settled(&spec(3, &[("web", db.clone())]));
    let before = data_of(&world, "web/0");
    world.apply(&spec(3, &[("api", service("v1", 1)), ("pg", db)]));
    world.until(20_000, World::is_settled);
    assert_eq!(data_of(&world, "pg/0"), before);
}

#[test]
fn a_missing_directory_is_reported_and_never_created_again() {
    let mut world = World::settled(&databases(3, "v1"));
    let home = world.node_of("web/0").unwrap();
    let agent = world.agents.get_mut(&home).unwrap();
    let disk = std::mem::take(&mut agent.disk);
    agent.node.processes.clear();
    world.run(20_000);
    assert!(world.agents[&home].disk.is_empty() && world.agents[&home].node.processes.is_empty());
    assert_condition(&world, "its directory is missing");
    world.agents.get_mut(&home).unwrap().disk = disk;
    world.until(20_000, World::is_settled);
}

pub(crate) fn restore(world: &mut World, backup: icefield_cluster::State) {
    world.state = backup;
    world.state.reset_after_restore("s1", world.time());
    world.change_leader();
}

#[test]
fn a_restore_that_matches_the_nodes_ends_by_itself_once_all_have_reported() {
    let mut world = World::settled(&databases(3, "v1"));
    world.agents.get_mut("n3").unwrap().connected = false;
    let backup = world.state.clone();
    restore(&mut world, backup);
    world.run(20_000);
    assert_condition(&world, "n3 has not reported its volumes");
    world.agents.get_mut("n3").unwrap().connected = true;
    world.until(20_000, |world| world.state.recovery.is_none() && world.is_settled());
}

#[test]
fn a_restore_from_before_a_database_neither_stops_nor_replaces_it() {
    let mut world = World::settled(&spec(3, &[]));
    world.until(1_000, |world| world.state.nodes.len() == 3);
    let backup = world.state.clone();
    let db = spec(3, &[("web", store("v1", 1))]);
    world.apply(&db);
    world.until(20_000, World::is_settled);
    let home = world.node_of("web/0").unwrap();
    let before = data_of(&world, "web/0");

    restore(&mut world, backup);
    world.run(20_000);
    assert_eq!(world.healthy("web"), 1);
    assert_condition(&world, &format!("web/0 runs on {home}, and would be stopped there"));
    world.apply(&db);
    world.run(20_000);
    assert_eq!(world.healthy("web"), 1);
    assert_condition(&world, &format!("icefield volume use web/0 {home}"));
    assert!(conditions(&world).contains(&ConditionKind::VolumeConflict));
    assert_refused(step(&mut world, VolumeStep::Resume { unplanned: Vec::new() }), "has conflicting copies");

    step(
        &mut world,
        VolumeStep::Use(VolumeChoice { owner: "web/0".parse().unwrap(), node: home, id: None, allow_outdated: false }),
    );
    world.until(20_000, |world| world.state.recovery.is_none() && world.is_settled());
    assert_eq!(data_of(&world, "web/0"), before);
}

#[test]
fn an_unknown_copy_stops_no_replica_but_keeps_a_stopped_one_from_its_data() {
    let db = spec(2, &[("web", store("v1", 1))]);
    let mut world = World::settled(&db);
    let home = world.node_of("web/0").unwrap();
    let before = data_of(&world, "web/0");
    let id = VolumeId::derive(&"unknown");
    let metadata = Some(VolumeMetadata::new(id, Epoch::FIRST, owner("web/0"), name("data")));
    let (_, other) = world.agents.iter_mut().find(|(node, _)| **node != home).unwrap();
    other.disk.insert(id, StoredVolume { metadata, mounted: false });
    world.run(5_000);
    assert!(conditions(&world).contains(&ConditionKind::VolumeConflict));
    let offers_data = |world: &World| {
        serde_json::to_string(&world.state.offered_config(&home).unwrap().config)
            .unwrap()
            .contains(&before[0].to_string())
    };
    assert!(offers_data(&world) && data_of(&world, "web/0") == before);

    world.apply(&spec(2, &[]));
    world.run(15_000);
    world.apply(&db);
    world.run(5_000);
    assert_eq!(data_of(&world, "web/0"), []);
    let choice = VolumeChoice { owner: owner("web/0"), node: home, id: None, allow_outdated: false };
    step(&mut world, VolumeStep::Use(choice));
    world.until(20_000, World::is_settled);
    assert_eq!(data_of(&world, "web/0"), before);
}

#[test]
fn a_move_is_aborted_when_its_replica_gets_another_volume() {
    let mut world = World::settled(&spec(2, &[("web", store("v1", 1))]));
    let home = world.node_of("web/0").unwrap();
    let node = world.agents.keys().find(|node| **node != home).unwrap().clone();
    step(&mut world, VolumeStep::Move { owner: owner("web/0"), node });
    world.run(1_000);
    assert_eq!(world.state.moves.len(), 1);
    let mut larger = store("v2", 1);
    larger.unit.volumes.insert(name("logs"), Volume::default());
    world.apply(&spec(2, &[("web", larger)]));
    world.until(30_000, |world| world.state.moves.is_empty() && world.is_settled());
    assert_eq!((world.node_of("web/0"), data_of(&world, "web/0").len()), (Some(home), 2));
}

#[test]
fn a_daemon_does_not_wait_for_its_data_on_an_undeclared_node() {
    let daemons = |nodes| spec(nodes, &[("web", Service { daemon: true, ..store("v1", 0) })]);
    let mut world = World::settled(&daemons(2));
    world.apply(&daemons(1));
    world.run(20_000);
    assert!(!conditions(&world).contains(&ConditionKind::VolumeUnavailable));
}

/// Returns a spec with one database whose volume is reached over the network.
fn on_network(nodes: u32) -> Spec {
    let source =
        VolumeSource::Rbd { pool: "data".into(), image: "db".into(), filesystem: VolumeSource::ext4(), size: None };
    let mut db = service("v1", 1);
    db.unit.volumes.insert(name("data"), Volume { source, ..Volume::default() });
    spec(nodes, &[("web", db)])
}

#[test]
fn a_network_volume_is_not_pinned_and_moves_only_after_its_release() {
    let mut world = World::settled(&on_network(3));
    let home = world.node_of("web/0").unwrap();
    assert!(world.state.volumes.is_empty());
    world.agents.get_mut(home.as_str()).unwrap().connected = false;
    // The model checks at every step that no two of them run at once.
    world.until(10_000, |world| world.healthy("web") == 0);
    world.until(20_000, |world| world.healthy("web") == 1);
    assert!(world.node_of("web/0").is_some_and(|node| node != home));
    world.agents.get_mut(home.as_str()).unwrap().connected = true;
    world.until(20_000, World::is_settled);
}
