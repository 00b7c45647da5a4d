//! Services and jobs that share local volumes.

use std::collections::BTreeSet;

use icefield_api::{CopyState, StoredVolume, VolumeChoice, VolumeCopy, VolumeDetach, VolumeMetadata, VolumeRemoval};
use icefield_cluster::state::VolumeStep;
use icefield_spec::{Cpu, Job, Name, Quota, Service, Spec, Volume};

use crate::declare::{name, service, spec, store};
use crate::volumes::{assert_condition, assert_refused, data_of, restore, step};
use crate::world::World;

fn sharing(mut service: Service, volumes: &[&str]) -> Service {
    for volume in volumes {
        service.unit.volumes.insert(name(volume), Volume { shared: Some(name(volume)), ..Volume::default() });
    }
    service
}

fn user(replicas: u32, volumes: &[&str]) -> Service {
    sharing(service("v1", replicas), volumes)
}

/// Returns services of which the first and the last are linked only through the one between them.
fn chain() -> Spec {
    spec(3, &[("api", user(2, &["x"])), ("db", sharing(store("v1", 1), &["x", "y"])), ("web", user(2, &["y"]))])
}

fn nodes(world: &World) -> BTreeSet<Name> {
    world.state.placed.placement().iter().map(|(_, assignment)| assignment.node.clone()).collect()
}

fn deploy(world: &mut World, spec: &Spec) {
    let applied = world.apply(spec);
    assert!(matches!(applied, icefield_cluster::Applied::Done(_)), "{applied:?}");
    world.until(60_000, World::is_settled);
}

#[test]
fn a_group_waits_for_a_node_that_fits_all_of_it() {
    let mut small = chain();
    small.nodes.values_mut().for_each(|node| node.machine.cpu = Cpu::from_millis(2_000));
    let mut world = World::new(3);
    world.apply(&small);
    world.run(2_000);
    assert!(world.state.volumes.is_empty() && nodes(&world).is_empty());
    let message = world.status().services.remove(0).replicas.remove(0).message.unwrap();
    assert!(message.contains("cpu") && message.contains("all users of shared:x"), "{message}");

    small.nodes.get_mut("n3").unwrap().machine.cpu = Cpu::from_millis(2_500);
    deploy(&mut world, &small);
    assert_eq!(nodes(&world), [name("n3")].into());
    assert_eq!(data_of(&world, "db/0")[1..], [data_of(&world, "api/1"), data_of(&world, "web/1")].concat());
}

#[test]
fn running_replicas_and_jobs_join_a_volume() {
    let mut world = World::settled(&spec(3, &[("web", service("v1", 7))]));
    let mut shared = spec(3, &[("web", user(7, &["x"]))]);
    deploy(&mut world, &shared);
    assert_eq!(nodes(&world).len(), 1);
    shared.jobs.insert(name("report"), Job::new(user(1, &["x", "y"]).unit));
    world.apply(&shared);
    world.until(5_000, |world| world.state.volumes.iter().count() == 2);
    assert_eq!(
        world.state.volumes.iter().map(|(_, record)| record.node.clone()).collect::<BTreeSet<_>>(),
        nodes(&world)
    );
}

#[test]
fn the_data_outlives_its_users_and_is_private_to_its_namespace() {
    let mut world = World::settled(&spec(3, &[("api", user(1, &["x"])), ("web", user(1, &["x"]))]));
    let before = data_of(&world, "api/0");
    deploy(&mut world, &spec(3, &[("web", user(1, &["x"]))]));
    let removal = VolumeRemoval { owner: "shared:x".parse().unwrap(), node: world.node_of("web/0").unwrap(), id: None };
    assert_refused(step(&mut world, VolumeStep::Remove(removal)), "only orphaned volumes");

    let mut other = spec(3, &[("bank/web", Service { namespace: Some(name("bank")), ..user(1, &["x"]) })]);
    other.namespaces.insert(name("bank"), Quota::default());
    deploy(&mut world, &other);
    assert_ne!(data_of(&world, "bank/web/0"), before);
    let is_attached = |world: &World| world.state.volumes.of(&"shared:x".parse().unwrap())[0].is_attached();
    assert!(!is_attached(&world));
    deploy(&mut world, &spec(3, &[("x", user(1, &["x"]))]));
    assert_eq!(data_of(&world, "x/0"), before);
    assert!(is_attached(&world));
}

#[test]
fn old_and_new_users_wait_for_a_dead_node_until_all_data_is_released() {
    let mut world = World::settled(&chain());
    let home = world.node_of("db/0").unwrap();
    world.agents.get_mut(&home).unwrap().lose_power();
    world.until(10_000, |world| world.state.nodes[&home].lost);
    let mut more = chain();
    more.services.insert(name("new"), user(1, &["x"]));
    world.apply(&more);
    for owner in ["shared:x", "db/0", "shared:y"] {
        world.run(2_000);
        assert!(world.agents.values().all(|agent| agent.node.processes.is_empty()), "before {owner}");
        step(&mut world, VolumeStep::Release { owner: owner.parse().unwrap() });
    }
    world.until(30_000, |world| ["api", "db", "new", "web"].map(|service| world.healthy(service)) == [2, 1, 1, 2]);
    assert_eq!(nodes(&world).len(), 1);
}

#[test]
fn a_release_that_would_lose_sight_of_data_is_rejected() {
    let web = |service| spec(3, &[("web", service)]);
    let mut world = World::settled(&web(store("v1", 2)));
    assert_refused(world.apply(&web(user(2, &["data"]))), "would start without it");
    assert_refused(world.apply(&web(sharing(store("v1", 2), &["x"]))), "icefield volume move web/1");

    let mut world = World::settled(&web(user(1, &["data"])));
    for mistake in [user(1, &["dtaa"]), store("v1", 1)] {
        assert_refused(world.apply(&web(mistake)), "icefield volume detach web data");
    }
    step(&mut world, VolumeStep::Detach(VolumeDetach { service: name("web"), key: name("data") }));
    deploy(&mut world, &web(user(1, &["dtaa"])));
}

#[test]
fn a_group_moves_when_all_its_volumes_are_copied() {
    let mut world = World::settled(&chain());
    let before = data_of(&world, "db/0");
    let home = nodes(&world);
    let to = world.agents.keys().find(|node| !home.contains(*node)).unwrap().clone();
    let mut begin =
        |owner: &str| step(&mut world, VolumeStep::Move { owner: owner.parse().unwrap(), node: to.clone() });
    assert_refused(begin("web/0"), "such as shared:y");
    begin("shared:y");
    let fetches = world.state.offered_config(&to).unwrap().config.fetches.clone();
    assert_eq!(fetches.len(), 3);
    let stopped = |world: &World| {
        let source = world.state.offered_config(home.first().unwrap()).unwrap();
        source.config.sends.values().filter(|send| send.cutover).count()
    };
    for (id, fetch) in &fetches {
        world.run(1_000);
        assert_eq!(stopped(&world), 0, "the group runs until all its volumes have caught up");
        let copy = VolumeCopy { id: *id, epoch: fetch.epoch, state: CopyState::CaughtUp };
        world.agents.get_mut(&to).unwrap().copies.push(copy);
    }
    world.until(5_000, |world| stopped(world) == 3);
    for (id, fetch) in fetches {
        world.run(1_000);
        assert_eq!(nodes(&world), home);
        let metadata = Some(VolumeMetadata::new(id, fetch.epoch, fetch.owner, fetch.key));
        world.agents.get_mut(&to).unwrap().disk.insert(id, StoredVolume { metadata, mounted: false });
    }
    world.until(20_000, |world| world.state.moves.is_empty() && world.is_settled());
    assert_eq!(nodes(&world), [to].into());
    assert_eq!(data_of(&world, "db/0"), before);
}

#[test]
fn a_restore_from_before_a_shared_volume_does_not_replace_it() {
    let mut world = World::settled(&spec(3, &[]));
    world.until(1_000, |world| world.state.nodes.len() == 3);
    let backup = world.state.clone();
    let shared = spec(3, &[("web", user(2, &["x"]))]);
    deploy(&mut world, &shared);
    let node = world.node_of("web/0").unwrap();
    let before = data_of(&world, "web/0");

    restore(&mut world, backup);
    world.apply(&shared);
    world.run(5_000);
    assert_condition(&world, &format!("icefield volume use shared:x {node}"));
    step(
        &mut world,
        VolumeStep::Use(VolumeChoice { owner: "shared:x".parse().unwrap(), node, id: None, allow_outdated: false }),
    );
    world.until(20_000, |world| world.state.recovery.is_none() && world.is_settled());
    assert_eq!(data_of(&world, "web/1"), before);
}
