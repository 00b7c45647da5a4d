//! Standby copies of volumes, and when they take over.

use icefield_api::{
    ConditionKind, CopyState, NodeAction, OrphanReason, StandbyCopy, StandbyReport, StoredVolume, VolumeChoice,
    VolumeCopy, VolumeMetadata,
};
use icefield_cluster::Command;
use icefield_cluster::state::VolumeStep;
use icefield_spec::{Cpu, Millis, Name, Service, Spec, StandbyPolicy, Timestamp, Volume};

use crate::backups::{conditions, owner};
use crate::declare::{name, service, spec, store};
use crate::volumes::{assert_condition, assert_refused, data_of, step};
use crate::world::World;

fn declared(nodes: u32, services: &[(&str, Service)], max_loss: Option<u64>) -> Spec {
    let mut spec = spec(nodes, services);
    spec.services.get_mut("web").unwrap().standby = Some(StandbyPolicy { max_loss: max_loss.map(Millis::new) });
    spec.spread_standbys();
    spec
}

/// Returns a cluster with one database whose standby has a copy, and the nodes of both.
fn protected(nodes: u32, max_loss: Option<u64>) -> (World, Name, Name) {
    let mut world = World::settled(&declared(nodes, &[("web", store("v1", 1))], max_loss));
    run(&mut world, 2_000);
    let (home, keeper) = (world.node_of("web/0").unwrap(), keeper(&world));
    (world, home, keeper)
}

fn keeper(world: &World) -> Name {
    world.status().standbys[0].node.clone().unwrap()
}

/// Runs the cluster, and plays the keepers of its standbys. They copy twice a second while their sources have power.
fn run(world: &mut World, millis: u64) {
    for _ in 0..millis / 500 {
        for node in world.agents.keys().cloned().collect::<Vec<_>>() {
            let config = world.state.node_config(&node).unwrap().config;
            let before = std::mem::take(&mut world.agents.get_mut(&node).unwrap().standbys);
            for (id, planned) in config.standbys.into_iter().filter(|(_, planned)| planned.to == node) {
                let is_fed = world.agents[&planned.from].powered && !planned.volumes.is_empty();
                let time = Timestamp::from_millis(world.now);
                let agent = world.agents.get_mut(&node).unwrap();
                let mut report =
                    before.iter().find(|report| report.id == id).cloned().unwrap_or(StandbyReport::new(id));
                if is_fed && report.failure.is_none() {
                    report.copy = Some(StandbyCopy { time, epochs: planned.epochs(), pause: Millis::new(5) });
                }
                let is_stopped = world.state.moves.values().any(|running| running.cutover.is_some());
                for (id, epoch) in planned.promotion.iter().flat_map(|promotion| promotion.epochs.clone()) {
                    agent.copies.push(VolumeCopy { id, epoch, state: CopyState::CaughtUp });
                    let volume = planned.volumes[&id].clone();
                    let metadata = Some(VolumeMetadata::new(id, epoch, volume.owner, volume.key));
                    agent.disk.extend(is_stopped.then_some((id, StoredVolume { metadata, mounted: false })));
                }
                agent.standbys.push(report);
            }
        }
        world.run(500);
    }
}

fn orphans(world: &World) -> Vec<(Name, OrphanReason)> {
    world.state.volumes.iter().filter_map(|(_, record)| Some((record.node.clone(), record.orphan_reason()?))).collect()
}

fn use_copy(world: &mut World, node: &Name, allow_outdated: bool) -> icefield_cluster::Applied {
    step(world, VolumeStep::Use(VolumeChoice { owner: owner("web/0"), node: node.clone(), id: None, allow_outdated }))
}

#[test]
fn a_fresh_standby_takes_over_from_a_node_that_is_cut_off() {
    let (mut world, home, first) = protected(3, Some(15_000));
    let data = data_of(&world, "web/0");
    assert_eq!(conditions(&world), []);
    let whole = world.state.node_config(&first).unwrap();
    let mut sent = whole.clone();
    sent.omit_known_units(&whole.known_units());
    assert!(
        !whole.config.units.is_empty() && sent.restore_omitted_units(&whole) == Some(whole),
        "it fetches the image"
    );

    world.agents.get_mut(&home).unwrap().connected = false;
    run(&mut world, 10_000);
    assert_eq!((world.node_of("web/0"), world.healthy("web")), (Some(first.clone()), 1));
    assert!(
        world.messages().iter().any(|message| message.contains("without the writes from 19")),
        "{:#?}",
        world.messages()
    );
    assert!(![&home, &first].contains(&&keeper(&world)), "the third node has the next standby");

    world.agents.get_mut(&home).unwrap().connected = true;
    run(&mut world, 10_000);
    assert_eq!(data_of(&world, "web/0"), data);
    assert_eq!(orphans(&world), [(home.clone(), OrphanReason::FailedOver)]);
    assert!(world.agents[&home].disk.contains_key(&data[0]) && conditions(&world).is_empty());
}

#[test]
fn a_stale_standby_waits_for_a_decision() {
    let (mut world, home, keeper) = protected(3, Some(15_000));
    assert_refused(use_copy(&mut world, &keeper, true), "switches over without a loss");
    world.agents.get_mut(&keeper).unwrap().standbys[0].failure = Some("the disk is full".into());
    run(&mut world, 20_000);
    assert_eq!(conditions(&world), [ConditionKind::StandbyLagging]);
    assert_condition(&world, "more than 15s behind: the disk is full");

    world.agents.get_mut(&home).unwrap().lose_power();
    run(&mut world, 60_000);
    world.change_leader();
    run(&mut world, 10_000);
    assert_eq!(world.node_of("web/0"), Some(home));
    assert_condition(&world, "lacks up to 21 s of writes, more than its max_loss of 15s");
    assert_refused(use_copy(&mut world, &keeper, false), "--allow-outdated");
    use_copy(&mut world, &keeper, true);
    run(&mut world, 10_000);
    assert_eq!((world.node_of("web/0"), world.healthy("web")), (Some(keeper), 1));
}

#[test]
fn no_loss_is_accepted_without_max_loss_or_for_a_reboot() {
    for (max_loss, reason) in [(None, "it has no max_loss"), (Some(60_000), "has shut down in order")] {
        let (mut world, home, keeper) = protected(3, max_loss);
        world.agents.get_mut(&keeper).unwrap().standbys[0].failure = Some("no route".into());
        run(&mut world, 1_000);
        world.agents.get_mut(&home).unwrap().departing = max_loss.is_some();
        run(&mut world, 1_000);
        world.agents.get_mut(&home).unwrap().lose_power();
        run(&mut world, 10_000);
        assert_eq!(world.node_of("web/0"), Some(home));
        assert_condition(&world, reason);
    }
}

#[test]
fn an_earlier_outage_does_not_excuse_a_later_loss() {
    let (mut world, home, keeper) = protected(2, Some(15_000));
    world.agents.get_mut(&keeper).unwrap().connected = false;
    run(&mut world, 5_000);
    world.agents.get_mut(&keeper).unwrap().standbys[0].failure = Some("no route".into());
    world.agents.get_mut(&home).unwrap().lose_power();
    world.until(60_000, |world| world.state.standbys.values().all(|standby| standby.outage.is_some()));
    world.agents.get_mut(&home).unwrap().powered = true;
    run(&mut world, 30_000);
    world.agents.get_mut(&keeper).unwrap().connected = true;
    run(&mut world, 5_000);
    world.agents.get_mut(&home).unwrap().lose_power();
    run(&mut world, 10_000);
    assert_condition(&world, "more than its max_loss");
}

#[test]
fn a_drain_or_a_shutdown_switches_over_and_the_original_is_deleted_later() {
    for is_drain in [true, false] {
        let (mut world, home, first) = protected(3, None);
        if is_drain {
            world.propose(Command::Node { at: world.time(), node: home.clone(), action: NodeAction::Drain });
        } else {
            world.agents.get_mut(&home).unwrap().departing = true;
        }
        world.run(3_000);
        assert_eq!(world.node_of("web/0"), Some(home.clone()), "it serves until the standby has caught up");
        run(&mut world, 10_000);
        assert_eq!((world.node_of("web/0"), world.healthy("web")), (Some(first), 1));
        assert!(world.messages().iter().all(|message| !message.contains("failed over")));
        assert!(orphans(&world).is_empty() && world.agents[&home].disk.is_empty());
    }
}

#[test]
fn services_that_share_a_volume_fail_over_together() {
    let sharing = |replicas| {
        let mut sharing = service("v1", replicas);
        sharing.unit.volumes.insert(name("media"), Volume { shared: Some(name("media")), ..Volume::default() });
        sharing
    };
    let mut worker = sharing(1);
    worker.unit.volumes.insert(name("data"), Volume::default());
    let mut world = World::settled(&declared(3, &[("web", sharing(2)), ("worker", worker)], Some(15_000)));
    run(&mut world, 2_000);
    let (home, keeper) = (world.node_of("web/0").unwrap(), keeper(&world));
    assert_eq!(world.state.standbys.len(), 1);
    world.agents.get_mut(&home).unwrap().connected = false;
    run(&mut world, 10_000);
    assert_eq!(
        ["web/0", "web/1", "worker/0"].map(|replica| world.node_of(replica).unwrap()),
        [(); 3].map(|()| keeper.clone())
    );
    assert_eq!((world.healthy("web"), world.healthy("worker")), (2, 1));
}

#[test]
fn its_capacity_is_reserved_but_never_taken_from_a_running_replica() {
    let large = |mut service: Service| {
        service.unit.cpu = Cpu::from_millis(3_000);
        service
    };
    let both = declared(2, &[("web", large(store("v1", 1))), ("api", large(service("v1", 1)))], None);
    let mut world = World::settled(&both);
    run(&mut world, 2_000);
    assert_condition(&world, "web/0 has no standby: no other node can run it");

    world.apply(&declared(2, &[("web", large(store("v1", 1)))], None));
    run(&mut world, 5_000);
    assert_eq!(conditions(&world), []);
    world.apply(&both);
    run(&mut world, 5_000);
    assert_eq!(world.node_of("api/0"), None);
}

#[test]
fn a_standby_is_dropped_only_while_it_is_not_the_last_copy() {
    let (mut world, home, first) = protected(3, None);
    world.propose(Command::Node { at: world.time(), node: first.clone(), action: NodeAction::Cordon });
    run(&mut world, 2_000);
    let second = keeper(&world);
    assert_ne!(second, first);

    world.agents.get_mut(&home).unwrap().lose_power();
    run(&mut world, 5_000);
    world.propose(Command::Node { at: world.time(), node: first, action: NodeAction::Uncordon });
    world.propose(Command::Node { at: world.time(), node: second.clone(), action: NodeAction::Cordon });
    world.apply(&spec(3, &[]));
    run(&mut world, 5_000);
    assert_eq!(world.state.standbys.values().map(|standby| &standby.node).collect::<Vec<_>>(), [&second]);
    world.agents.get_mut(&home).unwrap().powered = true;
    run(&mut world, 15_000);
    assert!(world.state.standbys.is_empty());
}
