//! Draining and removing nodes. The model checks at every step that a drain takes down no more replicas than a service can spare.

use icefield_api::{NodeAction, RolloutState};
use icefield_cluster::{Applied, Command};

use crate::declare::{daemon, name, service, spec, store, web};
use crate::world::World;

fn ask(world: &mut World, node: &str, action: NodeAction) -> Applied {
    world.propose(Command::Node { at: world.time(), node: name(node), action })
}

#[test]
fn replicas_leave_one_after_the_other() {
    let mut world = World::settled(&web(2, "v1", 8));
    world.fewest = usize::MAX;
    ask(&mut world, "n1", NodeAction::Drain);
    world.until(30_000, |world| world.state.placed.on_node("n1").count() == 0);
    world.until(5_000, World::is_settled);
    assert_eq!(world.fewest, 7);
}

#[test]
fn what_fits_nowhere_else_stays() {
    let mut world = World::settled(&web(2, "v1", 12));
    world.fewest = usize::MAX;
    ask(&mut world, "n1", NodeAction::Drain);
    world.run(30_000);
    assert_eq!(world.healthy("web"), 12);
    assert_eq!(world.state.placed.on_node("n1").count(), 4, "n2 is full");
    assert!(world.fewest >= 11);
}

#[test]
fn a_pinned_replica_is_stopped_and_comes_back() {
    let services = [("web", service("v1", 3)), ("log", daemon("v1")), ("db", store("v1", 3))];
    let mut world = World::settled(&spec(3, &services));
    ask(&mut world, "n1", NodeAction::Drain);
    world.until(30_000, |world| world.state.placed.on_node("n1").count() == 0);
    world.until(1_000, |world| (world.healthy("log"), world.healthy("db")) == (2, 2));
    ask(&mut world, "n1", NodeAction::Uncordon);
    world.until(10_000, World::is_settled);
}

#[test]
fn a_pinned_replica_is_stopped_last_and_not_during_its_rollout() {
    let services = |db: &str| spec(3, &[("web", service("v1", 3)), ("log", daemon("v1")), ("db", store(db, 3))]);
    let mut world = World::settled(&services("v1"));
    world.apply(&services("v2"));
    ask(&mut world, "n1", NodeAction::Drain);
    world.until(60_000, |world| {
        let on_it = || world.state.placed.on_node("n1").map(|(replica, _)| replica.service.as_str());
        let others = on_it().filter(|service| *service == "web").count();
        assert!(others == 0 || on_it().count() == others + 2, "{:#?}", world.summary());
        on_it().count() == 0
    });
    assert_eq!(world.state.services["db"].rollout.state, RolloutState::Done, "{:#?}", world.messages());
    ask(&mut world, "n1", NodeAction::Uncordon);
    world.until(10_000, World::is_settled);
}

#[test]
fn both_nodes_that_drain_share_what_a_service_can_spare() {
    let mut world = World::settled(&web(4, "v1", 8));
    world.fewest = usize::MAX;
    for node in ["n1", "n2"] {
        ask(&mut world, node, NodeAction::Drain);
    }
    let left = |world: &World| ["n1", "n2"].iter().map(|node| world.state.placed.on_node(node).count()).sum::<usize>();
    world.until(30_000, |world| left(world) == 0 && world.is_settled());
    assert_eq!(world.fewest, 7);
}

#[test]
fn a_removed_node_is_forgotten_until_its_agent_restarts() {
    let services = [("web", service("v1", 2)), ("db", store("v1", 2))];
    let mut world = World::settled(&spec(2, &services));
    let number = world.state.nodes["n1"].generation;
    assert!(matches!(ask(&mut world, "n1", NodeAction::Remove), Applied::Rejected(_)));
    ask(&mut world, "n1", NodeAction::ForceRemove);
    assert!(matches!(ask(&mut world, "n1", NodeAction::ForceRemove), Applied::Unchanged(_)));
    world.until(10_000, |world| world.state.placed.on_node("n2").count() == 3);
    world.run(10_000);
    assert_eq!(world.node_of("db/0"), None, "it waits for its data");
    assert!(world.state.nodes["n1"].removed, "the same agent does not join again");
    world.agents.get_mut("n1").unwrap().restart();
    world.until(10_000, World::is_settled);
    assert!(!world.state.nodes["n1"].lost);
    assert!(world.state.nodes["n1"].generation > number);
}
