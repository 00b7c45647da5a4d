//! Stores: their lineage, and changes of their replica count.

use icefield_api::{NodeAction, OrphanReason, RolloutAction, RolloutState};
use icefield_cluster::state::VolumeStep;
use icefield_cluster::{Applied, Command};
use icefield_spec::{Bytes, Membership, Name, NamedVolume, Spec};

use crate::backups::{lose, owner};
use crate::declare::{members, name, spec};
use crate::volumes::{assert_refused, data_of, move_volumes, step};
use crate::world::World;

fn database(version: &str, replicas: u32) -> Spec {
    spec(3, &[("db", members(version, replicas))])
}

fn change(world: &mut World, spec: &Spec) {
    assert!(matches!(world.apply(spec), Applied::Done(_)));
    world.until(60_000, World::is_settled);
}

fn scale(world: &mut World, replicas: Option<u32>) -> Applied {
    world.propose(Command::Scale { at: world.time(), service: name("db"), replicas })
}

/// Returns the members by index, and their lineage.
fn lineage(world: &World) -> (Vec<(u32, Membership)>, u64) {
    let members = world.state.volumes.members(&name("db"));
    let number = members.values().next().unwrap().lineage.number;
    assert!(members.values().all(|copy| copy.lineage.number == number), "{members:?}");
    (members.iter().map(|(index, copy)| (index.get(), copy.lineage.membership)).collect(), number)
}

/// Returns a store of three whose primary is db/2.
fn after_a_failover() -> World {
    let mut world = World::settled(&database("v1", 3));
    let node = world.node_of("db/0").unwrap();
    world.agents.get_mut(&node).unwrap().node.processes.clear();
    world.run(3_000);
    assert_eq!(world.primaries.last().unwrap().to_string(), "db/2");
    world
}

#[test]
fn only_the_first_replica_of_a_new_store_may_create_data() {
    let mut world = World::new(3);
    world.apply(&database("v1", 3));
    world.until(1_000, |world| world.state.volumes.members(&name("db")).len() == 3);
    assert_eq!(lineage(&world).0, [(0, Membership::Initial), (1, Membership::Joining), (2, Membership::Joining)]);
    world.until(10_000, World::is_settled);
    assert_eq!(lineage(&world).0, [0, 1, 2].map(|index| (index, Membership::Member)));
}

#[test]
fn a_store_shrinks_to_its_primary_and_grows_with_new_volumes() {
    let mut world = after_a_failover();
    let (data, stale) = (data_of(&world, "db/2"), data_of(&world, "db/0"));
    let (_, first) = lineage(&world);
    change(&mut world, &database("v1", 1));
    let (members, second) = lineage(&world);
    assert_eq!((members, data_of(&world, "db/2")), (vec![(2, Membership::Seed)], data.clone()));
    assert!(second > first);

    scale(&mut world, Some(0));
    world.until(5_000, World::is_settled);
    scale(&mut world, None);
    world.until(5_000, World::is_settled);
    assert_eq!(data_of(&world, "db/2"), data, "it returns with its index");

    change(&mut world, &database("v1", 3));
    assert_eq!(lineage(&world), ([0, 1, 2].map(|index| (index, Membership::Member)).into(), second));
    assert_eq!(data_of(&world, "db/2"), data);
    assert_ne!(data_of(&world, "db/0"), stale);
    assert_eq!(world.state.volumes.of(&owner("db/0"))[0].orphan_reason(), Some(OrphanReason::Retired));
}

#[test]
fn a_failed_growth_leaves_the_single_server_running_and_is_not_rolled_back() {
    let mut world = World::settled(&database("v1", 1));
    let single = world.state.services["db"].target;
    world.apply(&database("v2-crash", 3));
    world.until(30_000, |world| {
        assert_eq!(world.healthy("db"), 1);
        world.state.services["db"].rollout.state == RolloutState::Failed
    });
    assert!(world.state.services["db"].rollout.message.contains("runs with 1 replica, not with 3"));
    let undo = Command::RolloutAction { at: world.time(), service: name("db"), action: RolloutAction::Undo };
    assert_refused(world.propose(undo), "runs with 1 replica, not with 3");
    world.apply(&database("v1", 1));
    world.until(30_000, |world| {
        assert_eq!(world.healthy("db"), 1);
        world.is_settled()
    });
    assert_eq!((lineage(&world).0, world.state.services["db"].target), (vec![(0, Membership::Initial)], single));
}

#[test]
fn a_failed_shrink_returns_to_the_good_revision_with_one_replica() {
    let mut world = after_a_failover();
    let (good, data) = (world.state.services["db"].target, data_of(&world, "db/2"));
    world.apply(&database("v2-crash", 1));
    world.until(120_000, |world| world.state.services["db"].rollout.state == RolloutState::RolledBack);
    assert_eq!((world.healthy("db"), world.state.services["db"].target), (1, good));
    assert_eq!(world.state.services["db"].restarts.len(), 1, "its first process may still wait for its peers");
    assert!(matches!(scale(&mut world, Some(0)), Applied::Done(_)));
    assert!(matches!(scale(&mut world, None), Applied::Done(_)));
    change(&mut world, &database("v1", 3));
    assert_eq!((world.healthy("db"), data_of(&world, "db/2")), (3, data));
}

fn act(world: &mut World, node: &Name, action: NodeAction) {
    world.propose(Command::Node { at: world.time(), node: node.clone(), action });
}

#[test]
fn members_that_return_while_a_store_shrinks_get_the_revision_of_the_others() {
    let mut world = World::settled(&database("v1", 3));
    let good = world.state.services["db"].target;
    let nodes = ["db/1", "db/2"].map(|replica| world.node_of(replica).unwrap());
    nodes.iter().for_each(|node| act(&mut world, node, NodeAction::ForceDrain));
    world.run(2_000);
    // Without a quorum, the last one is neither active nor ready.
    let last = world.node_of("db/0").unwrap();
    for process in world.agents.get_mut(&last).unwrap().node.processes.values_mut() {
        process.is_joining = true;
        process.active = Some(false);
        process.crash(world.now);
    }
    world.run(2_000);
    act(&mut world, &last, NodeAction::Drain);
    world.run(2_000);
    assert!(world.node_of("db/0").is_some(), "the others need it to recover");

    world.apply(&database("v1", 1));
    nodes.iter().chain([&last]).for_each(|node| act(&mut world, node, NodeAction::Uncordon));
    world.until(5_000, |world| world.node_of("db/1").is_some() && world.node_of("db/2").is_some());
    assert!(world.state.placed.placement().service("db").all(|(_, placed)| placed.revision == good));
}

#[test]
fn changes_that_do_not_fit_the_data_are_refused() {
    let mut world = World::settled(&database("v1", 3));
    assert_refused(scale(&mut world, Some(2)), "runs with 3 replicas, not with 2");
    let mut reformatted = database("v1", 3);
    let store = reformatted.services.get_mut("db").unwrap().unit.store.as_mut().unwrap();
    store.immutable.insert("format".into(), "2".into());
    assert_refused(world.apply(&reformatted), r#"has format = "1", which cannot change to "2""#);
    change(&mut world, &spec(3, &[]));
    assert_refused(world.apply(&reformatted), "cannot change");
    assert_refused(world.apply(&database("v1", 1)), "start it with 3 replicas");
}

#[test]
fn a_moved_volume_keeps_its_lineage_name_and_size() {
    let mut declared = spec(2, &[("db", members("v1", 1))]);
    let service = declared.services.get_mut("db").unwrap();
    service.unit.volumes.get_mut("data").unwrap().size = Some(Bytes::new(1 << 30));
    service.named_volume = Some(NamedVolume { volume: name("data"), name: name("orders") });
    let mut world = World::settled(&declared);
    // A size is recorded when its spec is replaced.
    declared.services.insert(name("web"), crate::declare::service("v1", 1));
    change(&mut world, &declared);
    let current = |world: &World| {
        let records = world.state.volumes.of(&owner("db/0"));
        let record = records.iter().find(|record| record.orphan_reason().is_none()).unwrap();
        (record.store.clone(), record.name.clone(), record.size)
    };
    let before = current(&world);
    assert!(matches!(before, (Some(_), Some(_), Some(_))));
    let node = world.agents.keys().find(|node| world.node_of("db/0").as_ref() != Some(*node)).unwrap().clone();
    move_volumes(&mut world, "db/0", &node);
    world.until(30_000, |world| world.state.moves.is_empty() && world.is_settled());
    assert_eq!((world.node_of("db/0"), current(&world)), (Some(node), before));
}

#[test]
fn released_data_does_not_bind_the_settings_of_a_store() {
    let mut world = World::settled(&database("v1", 1));
    change(&mut world, &spec(3, &[]));
    assert!(matches!(step(&mut world, VolumeStep::Release { owner: owner("db/0") }), Applied::Done(_)));
    let mut reformatted = database("v1", 1);
    let store = reformatted.services.get_mut("db").unwrap().unit.store.as_mut().unwrap();
    store.immutable.insert("format".into(), "2".into());
    change(&mut world, &reformatted);
}

#[test]
fn a_store_without_an_active_replica_does_not_shrink_until_a_copy_is_chosen() {
    let mut world = after_a_failover();
    for replica in ["db/0", "db/2"] {
        let node = world.node_of(replica).unwrap();
        lose(&mut world, &node);
    }
    let survivor = world.node_of("db/1").unwrap();
    world.agents.get_mut(&survivor).unwrap().node.processes.values_mut().for_each(|process| process.active = None);
    world.run(1_000);
    world.apply(&database("v1", 1));
    world.run(30_000);
    assert_eq!(lineage(&world).0.len(), 3);
    let message = world.status().services.remove(0).rollout.unwrap().message;
    assert!(message.contains("waiting for an active replica"), "{message}");
    for replica in ["db/0", "db/2"] {
        step(&mut world, VolumeStep::Release { owner: owner(replica) });
    }
    world.until(10_000, World::is_settled);
    assert_eq!(lineage(&world).0, [(1, Membership::Seed)]);
}

#[test]
fn the_survivor_of_two_releases_restarts_as_the_seed() {
    let mut world = World::settled(&spec(5, &[("db", members("v1", 3))]));
    let (data, (_, before)) = (data_of(&world, "db/1"), lineage(&world));
    for replica in ["db/0", "db/2"] {
        let node = world.node_of(replica).unwrap();
        lose(&mut world, &node);
    }
    for replica in ["db/0", "db/2"] {
        step(&mut world, VolumeStep::Release { owner: owner(replica) });
        world.run(100);
    }
    let (members, after) = lineage(&world);
    assert_eq!(members, [(0, Membership::Joining), (1, Membership::Seed), (2, Membership::Joining)]);
    assert!(after > before && world.state.services["db"].restarts.len() == 1);
    world.until(10_000, World::is_settled);
    assert_eq!(data_of(&world, "db/1"), data);
}

#[test]
fn a_survivor_without_a_quorum_does_not_hide_the_way_out() {
    let mut world = World::settled(&database("v1", 3));
    let [survivor, lost @ ..] = ["db/0", "db/1", "db/2"].map(|replica| world.node_of(replica).unwrap());
    for node in &lost {
        world.agents.get_mut(node).unwrap().lose_power();
    }
    world.until(600_000, |world| lost.iter().all(|node| world.state.nodes[node].lost));
    for process in world.agents.get_mut(&survivor).unwrap().node.processes.values_mut() {
        process.is_joining = true;
        process.active = Some(false);
        process.crash(world.now);
    }
    world.run(2_000);
    let conditions = world.status().conditions;
    let mut hints = conditions.iter().filter_map(|condition| condition.hint.as_ref());
    assert!(hints.any(|hint| hint.contains("continues with db/0")), "{conditions:#?}");
}
