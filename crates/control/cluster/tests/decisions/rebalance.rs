//! Rebalancing: replicas move to a better layout a few at a time, and no service is short of replicas meanwhile.

use icefield_api::NodeAction;
use icefield_cluster::state::RebalanceStep;
use icefield_cluster::{Applied, Command};
use icefield_placement::{Assignment, Change, ChangeKind, ReplicaId};
use icefield_spec::{Spec, Timestamp};

use crate::declare::{name, service, spec, web, with_update};
use crate::world::World;

/// Returns the changes that move each replica to its node.
fn moves(world: &World, to: &[(&str, &str)]) -> Vec<Change> {
    let change = |(text, to): &(&str, &str)| {
        let replica: ReplicaId = text.parse().unwrap();
        let current = world.state.placed.get(&replica).unwrap();
        let to = Assignment { node: name(to), ports: Default::default(), ..current.clone() };
        let kind = ChangeKind::Move { from: current.node.clone(), to };
        Change { replica, kind, reason: "a better layout".into() }
    };
    to.iter().map(change).collect()
}

fn start(world: &mut World, to: &[(&str, &str)]) {
    let changes = moves(world, to);
    let step = RebalanceStep::Start { seen: world.state.version, changes, reservations: Vec::new() };
    let applied = world.propose(Command::Rebalance { at: world.time(), step });
    assert!(matches!(applied, Applied::Done(_)), "{applied:?}");
    world.fewest = usize::MAX;
}

/// Runs the rebalance to its end, and returns the message about it.
fn end(world: &mut World) -> String {
    world.until(60_000, |world| world.state.rebalance.is_none());
    let messages = world.messages().into_iter().rev();
    let reported = messages.filter_map(|message| message.strip_prefix("rebalance: ").map(str::to_owned)).next();
    world.until(20_000, World::is_settled);
    reported.unwrap()
}

/// Returns a cluster of three nodes whose replicas are all on two of them.
pub(crate) fn crowded(spec: Spec) -> World {
    let mut world = World::new(3);
    // A node can be cordoned only after it has joined.
    world.run(1_000);
    world.propose(Command::Node { at: Timestamp::EPOCH, node: name("n3"), action: NodeAction::Cordon });
    world.apply(&spec);
    world.until(60_000, World::is_settled);
    world.propose(Command::Node { at: Timestamp::EPOCH, node: name("n3"), action: NodeAction::Uncordon });
    world
}

const TO_N3: [(&str, &str); 3] = [("web/0", "n3"), ("web/1", "n3"), ("web/2", "n3")];

#[test]
fn moves_no_more_at_once_than_may_be_unavailable() {
    for (allowed, fewest) in [(1, 5), (2, 4), (9, 3)] {
        let mut world = crowded(with_update(web(3, "v1", 6), |max_unavailable, _| *max_unavailable = allowed));
        start(&mut world, &TO_N3);
        assert_eq!(end(&mut world), "done: 3 moves");
        assert_eq!(world.fewest, fewest, "with {allowed} unavailable");
        assert!(TO_N3.iter().all(|(replica, node)| world.node_of(replica) == Some(name(node))));
    }
}

#[test]
fn another_leader_resumes_it() {
    let mut world = crowded(web(3, "v1", 6));
    start(&mut world, &TO_N3);
    world.run(1_700);
    assert!(world.state.rebalance.is_some());
    world.change_leader();
    assert_eq!(end(&mut world), "done: 3 moves");
    assert!(world.fewest >= 5);
}

#[test]
fn full_nodes_swap_at_once_or_not_at_all() {
    let full = || spec(2, &[("api", service("v1", 8)), ("web", service("v1", 8))]);
    let on = |world: &World, service: &str, node: &str| {
        let mut replicas = (0..8).map(|index| format!("{service}/{index}"));
        replicas.find(|replica| world.node_of(replica) == Some(name(node))).unwrap()
    };
    let mut world = World::settled(&full());
    let api = on(&world, "api", "n1");
    let web = on(&world, "web", "n2");
    start(&mut world, &[(&api, "n2"), (&web, "n1")]);
    assert_eq!(end(&mut world), "done: 2 moves");
    // Both replicas of the same service would be unavailable at once.
    let one = on(&world, "web", "n1");
    let other = on(&world, "web", "n2");
    start(&mut world, &[(&one, "n2"), (&other, "n1")]);
    let reported = end(&mut world);
    assert_eq!(
        reported,
        "aborted with 2 of 2 moves remaining: not enough spare capacity to move the replicas one at a time"
    );
}

#[test]
fn a_node_that_is_lost_midway_is_not_moved_to() {
    let mut world = crowded(web(3, "v1", 6));
    start(&mut world, &TO_N3);
    world.run(300);
    world.agents.get_mut("n3").unwrap().lose_power();
    let reported = end(&mut world);
    assert!(reported.starts_with("aborted with 2 of 3 moves remaining"), "{reported}");
    assert!(TO_N3.iter().all(|(replica, node)| world.node_of(replica) != Some(name(node))));
}
