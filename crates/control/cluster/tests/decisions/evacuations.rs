//! Nodes that peers cannot reach: their replicas are rescheduled before the lease expires.

use icefield_api::RolloutAction;
use icefield_cluster::view;

use crate::declare::{name, singleton, spec, web};
use crate::world::World;

fn cut(world: &mut World, node: &str) {
    world.agents.get_mut(node).unwrap().connected = false;
    world.run(100);
    world.seen.set_unreachable(&name(node), world.time(), world.time());
    world.run(100);
}

#[test]
fn replicas_leave_at_once_and_for_good_when_the_lease_expires() {
    let mut world = World::settled(&web(3, "v1", 3));
    cut(&mut world, "n1");
    assert_eq!((world.state.placed.on_node("n1").count(), world.placed()), (0, 3));
    assert!(!world.state.nodes["n1"].lost);
    assert_eq!(world.state.offered_config(&name("n1")), None, "the node must not hear of it yet");
    world.until(2_000, |world| world.state.nodes["n1"].lost);
    assert!(world.state.unreachable.is_empty());
    assert!(world.state.offered_config(&name("n1")).unwrap().config.replicas.is_empty());
}

#[test]
fn status_and_explanations_know_of_it() {
    let mut world = World::settled(&web(3, "v1", 3));
    cut(&mut world, "n1");
    let status = world.status();
    assert!(status.nodes[0].message.as_ref().unwrap().starts_with("unreachable"), "{status:#?}");
    let left = status.services[0].replicas.iter().find(|replica| replica.node == Some(name("n1"))).unwrap();
    assert!(left.message.as_ref().unwrap().contains("may be kept if n1 returns"), "{left:#?}");
    let explained = view::explain(&world.state, &status.services[0].name).unwrap().replicas;
    assert!(explained.iter().flat_map(|one| &one.explanation.alternatives).all(|other| other.node != "n1"));
}

#[test]
fn a_node_that_returns_within_its_lease_keeps_its_processes_also_under_a_new_leader() {
    for changes_leader in [false, true] {
        let mut world = World::settled(&web(3, "v1", 3));
        let placement = world.state.placed.placement().clone();
        let hash = world.state.nodes["n1"].hash;
        cut(&mut world, "n1");
        assert_ne!(*world.state.placed.placement(), placement);
        if changes_leader {
            world.change_leader();
        }
        world.agents.get_mut("n1").unwrap().connected = true;
        for _ in 0..20 {
            world.run(50);
            assert_eq!(world.agents["n1"].node.processes.len(), 1, "its replica was stopped");
        }
        assert_eq!((world.state.placed.placement(), world.state.nodes["n1"].hash), (&placement, hash));
        assert!(world.state.unreachable.is_empty() && !world.state.nodes["n1"].lost);
    }
}

#[test]
fn a_node_that_returns_restarts_only_what_was_due() {
    let mut world = World::settled(&web(3, "v1", 3));
    let process = |world: &World| world.agents["n1"].node.processes.values().next().unwrap().incarnation.clone();
    let interrupt = |world: &mut World| {
        cut(world, "n1");
        world.agents.get_mut("n1").unwrap().connected = true;
        world.run(5_000);
        assert!(world.is_settled());
    };
    world.rollout_action(RolloutAction::Restart);
    world.run(10_000);
    let restarted = process(&world);
    interrupt(&mut world);
    assert_eq!(process(&world), restarted);

    // This restart has not reached n1 when its replica leaves.
    world.agents.get_mut("n1").unwrap().connected = false;
    world.rollout_action(RolloutAction::Restart);
    interrupt(&mut world);
    world.run(10_000);
    let processes = world.agents.values().flat_map(|agent| agent.node.processes.values());
    assert!(processes.map(|process| &process.incarnation).all(|own| own.restart > restarted.restart));
}

#[test]
fn a_node_that_returns_without_its_processes_leaves_the_replacements_alone() {
    let mut world = World::settled(&web(3, "v1", 3));
    cut(&mut world, "n1");
    let placement = world.state.placed.placement().clone();
    let agent = world.agents.get_mut("n1").unwrap();
    agent.node.processes.clear();
    agent.connected = true;
    world.until(500, |world| world.state.unreachable.is_empty());
    assert!(!world.state.nodes["n1"].lost);
    assert_eq!(*world.state.placed.placement(), placement);
}

#[test]
fn a_singleton_keeps_its_lease() {
    let mut world = World::settled(&spec(3, &[("one", singleton("v1", 1))]));
    let holder = world.node_of("one/0").unwrap();
    cut(&mut world, holder.as_str());
    assert_eq!(world.node_of("one/0"), Some(holder.clone()));
    world.until(10_000, |world| world.node_of("one/0").is_some_and(|node| node != holder) && world.healthy("one") == 1);
}

#[test]
fn nothing_moves_if_many_are_unreachable_together() {
    let mut world = World::settled(&web(3, "v1", 3));
    let placement = world.state.placed.placement().clone();
    for node in ["n1", "n2"] {
        world.agents.get_mut(node).unwrap().connected = false;
    }
    world.run(100);
    for node in ["n1", "n2"] {
        world.seen.set_unreachable(&name(node), world.time(), world.time());
    }
    world.run(2_000);
    assert_eq!(*world.state.placed.placement(), placement);
}
