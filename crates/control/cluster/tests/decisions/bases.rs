//! Rollouts of a base: nodes change their system in waves, and roll back if one of them fails.

use std::collections::BTreeSet;

use icefield_api::{NodeAction, NodeState, RolloutAction, RolloutPhase, RolloutState, StateVersion, SystemState};
use icefield_cluster::state::{BaseStep, NodeRejection, Rejection};
use icefield_cluster::{Applied, Command};
use icefield_plan::GenerationNumber;
use icefield_spec::{Base, Millis, Name, Share, Spec, StorePath, Strategy, Update, Wait};

use crate::declare::{name, web};
use crate::system::system;
use crate::world::World;

fn update() -> Update {
    Update {
        healthy_for: Millis::new(1_000),
        deadline: Millis::new(10_000),
        max_unavailable: 2,
        ..Base::default().update()
    }
}

/// Returns a spec with nodes in two zones, the service `web`, and a base with a system of this version.
fn fleet(nodes: u32, version: &str, update: Update) -> Spec {
    let mut spec = web(nodes, "v1", nodes);
    let base = Base { system: Some(system(version)), update: Some(update), ..Base::default() };
    spec.bases.insert(name("std"), base);
    for (number, node) in spec.nodes.values_mut().enumerate() {
        node.machine.base = Some(name("std"));
        let zone = if number % 2 == 0 { "a" } else { "b" };
        node.machine.labels.insert("zone".into(), zone.into());
    }
    spec
}

fn rollout(world: &World) -> RolloutState {
    world.state.bases["std"].rollout.state
}

/// Returns the nodes that are changing their system. Asserts that they are at most `most`, and all in one zone.
fn open(world: &World, most: usize) -> BTreeSet<Name> {
    let open = world.agents.iter().filter(|(_, agent)| agent.system.as_ref().is_some_and(|system| system.is_open()));
    let open: BTreeSet<Name> = open.map(|(node, _)| node.clone()).collect();
    let zone = |node: &Name| world.state.spec.as_ref().unwrap().nodes[node].machine.labels["zone"].clone();
    let zones: BTreeSet<String> = open.iter().map(zone).collect();
    assert!(open.len() <= most && zones.len() <= 1, "{open:?} at once: {:#?}", world.summary());
    open
}

fn running(world: &World) -> BTreeSet<String> {
    let running = world.agents.values().filter_map(|agent| agent.system.as_ref()?.report.running.clone());
    running.map(|path| path.as_str().rsplit('-').next().unwrap().to_owned()).collect()
}

/// Returns a cluster whose nodes all run this version.
fn settled(nodes: u32, version: &str) -> World {
    let mut world = World::new(nodes);
    for agent in world.agents.values_mut() {
        agent.system = Some(Default::default());
    }
    world.apply(&fleet(nodes, version, update()));
    world.until(120_000, |world| rollout(world) == RolloutState::Done && world.is_settled());
    assert_eq!(running(&world), BTreeSet::from([version.to_owned()]));
    world
}

/// Runs the rollout of the base to its end. Returns the largest number of nodes that changed at once.
fn follow(world: &mut World, most: usize) -> usize {
    let seen = std::cell::Cell::new(0);
    world.until(300_000, |world| {
        seen.set(seen.get().max(open(world, most).len()));
        !world.state.bases["std"].rollout.is_in_progress()
    });
    seen.get()
}

#[test]
fn one_node_first_and_then_zone_by_zone() {
    let mut world = settled(6, "v1");
    world.apply(&fleet(6, "v2", update()));
    world.until(5_000, |world| open(world, 1).len() == 1);
    world.until(30_000, |world| {
        open(world, 1).is_empty() || world.state.bases["std"].rollout.phase == RolloutPhase::Rolling
    });
    assert_eq!(follow(&mut world, 2), 2);
    assert_eq!((rollout(&world), running(&world)), (RolloutState::Done, BTreeSet::from(["v2".to_owned()])));
    let history = &world.state.systems["n1"];
    let outcomes: Vec<_> = history.iter().map(|entry| (entry.system.clone(), entry.outcome)).collect();
    assert_eq!(outcomes, [(system("v1"), SystemState::Active), (system("v2"), SystemState::Active)]);
    assert!(world.messages().contains(&format!("base std: rollout done: 6 nodes with {}", system("v2").short())));
}

#[test]
fn one_node_rolling_back_rolls_back_the_base() {
    let mut world = settled(4, "v1");
    let generations: Vec<GenerationNumber> = world.state.nodes.values().map(|record| record.generation).collect();
    world.apply(&fleet(4, "bad", update()));
    follow(&mut world, 2);
    assert_eq!((rollout(&world), running(&world)), (RolloutState::RolledBack, BTreeSet::from(["v1".to_owned()])));
    let touched = world.state.nodes.values().zip(generations).filter(|(record, before)| record.generation > *before);
    assert_eq!(touched.count(), 1, "only the first was asked");
    let status = world.status().bases.remove(0);
    assert_eq!(status.rollout.message, "n1 rolled back automatically: no server answers");
    // The version that failed is not retried by itself.
    world.run(30_000);
    assert_eq!(rollout(&world), RolloutState::RolledBack);
    world.apply(&fleet(4, "v2", update()));
    follow(&mut world, 2);
    assert_eq!((rollout(&world), running(&world)), (RolloutState::Done, BTreeSet::from(["v2".to_owned()])));
}

#[test]
fn a_leader_whose_clock_is_ahead_resets_node_deadlines() {
    let mut world = settled(4, "v1");
    world.apply(&fleet(4, "v2", update()));
    world.until(5_000, |world| open(world, 1).len() == 1);
    world.now += 300_000;
    world.change_leader();
    follow(&mut world, 2);
    assert_eq!((rollout(&world), running(&world)), (RolloutState::Done, BTreeSet::from(["v2".to_owned()])));
}

#[test]
fn without_a_rollback_the_rollout_stops() {
    let mut world = settled(4, "v1");
    world.apply(&fleet(4, "bad", Update { rollback: false, ..update() }));
    follow(&mut world, 2);
    world.run(20_000);
    assert_eq!(rollout(&world), RolloutState::Failed);
    let states: Vec<_> = world.agents.values().map(|agent| agent.system.as_ref().unwrap().report.state).collect();
    assert_eq!(states.iter().filter(|state| **state == SystemState::RolledBack).count(), 1);
}

#[test]
fn exceeding_the_deadline_fails_the_rollout() {
    let mut world = settled(2, "v1");
    world.apply(&fleet(2, "stuck", update()));
    follow(&mut world, 1);
    assert_eq!(rollout(&world), RolloutState::RolledBack);
    let message = &world.state.bases["std"].rollout.message;
    assert_eq!(message, "n1 did not become ready within 20s (fetching)");
}

#[test]
fn a_node_is_drained_for_its_restart_and_takes_replicas_after() {
    let mut world = settled(4, "v1");
    world.fewest = usize::MAX;
    world.apply(&fleet(4, "kernel-2", Update { max_unavailable: 1, ..update() }));
    let drained = std::cell::Cell::new(false);
    world.until(300_000, |world| {
        for (node, agent) in &world.agents {
            let state = agent.system.as_ref().unwrap().report.state;
            let on_it = agent.node.processes.len();
            assert!(state != SystemState::Rebooting || on_it == 0, "{node} restarts under {on_it} replicas");
            drained.set(drained.get() || world.state.nodes[node].draining);
        }
        open(world, 1);
        !world.state.bases["std"].rollout.is_in_progress()
    });
    assert_eq!((rollout(&world), drained.get()), (RolloutState::Done, true));
    assert!(world.state.nodes.values().all(|record| !record.draining));
    assert!(world.fewest >= 3, "never fewer than the service can spare: {}", world.fewest);
    world.until(30_000, World::is_settled);
}

#[test]
fn a_drain_of_an_operator_stays() {
    let mut world = settled(3, "v1");
    world.propose(Command::Node { at: world.time(), node: name("n2"), action: NodeAction::Drain });
    world.apply(&fleet(3, "kernel-2", update()));
    follow(&mut world, 1);
    assert_eq!(rollout(&world), RolloutState::Done);
    assert!(world.state.nodes["n2"].draining && !world.state.nodes["n1"].draining);
}

#[test]
fn a_node_lost_while_switching_fails_and_one_lost_earlier_catches_up() {
    let mut world = settled(4, "v1");
    world.agents.get_mut("n4").unwrap().lose_power();
    world.run(5_000);
    assert!(world.state.nodes["n4"].lost);
    world.apply(&fleet(4, "v2", update()));
    follow(&mut world, 2);
    assert_eq!(rollout(&world), RolloutState::Done);
    world.agents.get_mut("n4").unwrap().powered = true;
    world.until(30_000, |world| running(world) == BTreeSet::from(["v2".to_owned()]) && open(world, 1).is_empty());

    world.apply(&fleet(4, "v3", update()));
    world.until(10_000, |world| !open(world, 1).is_empty());
    let first = open(&world, 1).pop_first().unwrap();
    world.agents.get_mut(&first).unwrap().lose_power();
    world.until(60_000, |world| {
        rollout(world) == RolloutState::RollingBack || rollout(world) == RolloutState::RolledBack
    });
    assert!(world.state.bases["std"].rollout.message.starts_with(&format!("{first} did not become ready")));
    world.agents.get_mut(&first).unwrap().powered = true;
    world.until(120_000, |world| running(world) == BTreeSet::from(["v2".to_owned()]));
}

#[test]
fn a_node_unreachable_while_switching_counts_as_unavailable() {
    let mut world = settled(4, "v1");
    let one = Update { max_unavailable: 1, ..update() };
    world.apply(&fleet(4, "v2", one.clone()));
    world.until(10_000, |world| !open(world, 1).is_empty());
    let first = open(&world, 1).pop_first().unwrap();
    world.agents.get_mut(&first).unwrap().connected = false;
    let is_suspect = |world: &World| {
        let nodes = world.status().nodes;
        nodes.iter().any(|node| node.name == first && node.state == NodeState::Suspect)
    };
    world.until(10_000, is_suspect);
    let message = world.status().bases[0].rollout.message.clone();
    assert!(message.starts_with(&format!("waiting for {first}, which is unreachable")), "{message}");
    world.apply(&fleet(4, "v3", one));
    world.run(300);
    assert!(is_suspect(&world));
    let others: Vec<_> = open(&world, 1).into_iter().filter(|node| *node != first).collect();
    assert!(others.is_empty(), "nobody else is asked meanwhile: {others:?}");
    world.agents.get_mut(&first).unwrap().connected = true;
    follow(&mut world, 1);
    assert_eq!((rollout(&world), running(&world)), (RolloutState::Done, BTreeSet::from(["v3".to_owned()])));
}

#[test]
fn an_uncordoned_node_is_not_rebooted() {
    let mut world = settled(3, "v1");
    world.apply(&fleet(3, "kernel-2", Update { max_unavailable: 1, ..update() }));
    world.until(30_000, |world| world.state.nodes.values().any(|record| record.draining));
    let node = world.state.nodes.iter().find(|(_, record)| record.draining).map(|(node, _)| node.clone()).unwrap();
    world.propose(Command::Node { at: world.time(), node: node.clone(), action: NodeAction::Uncordon });
    world.until(120_000, |world| {
        let agent = &world.agents[&node];
        let restarts = agent.system.as_ref().unwrap().report.state == SystemState::Rebooting;
        assert!(!restarts || agent.node.processes.is_empty(), "{:#?}", world.summary());
        !world.state.bases["std"].rollout.is_in_progress()
    });
    assert_eq!(rollout(&world), RolloutState::RolledBack);
}

#[test]
fn agents_that_activate_no_systems_are_skipped() {
    let mut world = World::new(2);
    world.apply(&fleet(2, "v1", update()));
    world.until(60_000, |world| rollout(world) == RolloutState::Done);
    let status = world.status().bases.remove(0);
    assert_eq!((status.desired, status.updated, status.unsupported), (0, 0, 2));
    assert!(status.rollout.message.contains("cannot switch systems"), "{}", status.rollout.message);
    assert_eq!(status.outcome(), RolloutState::Failed);
    assert_eq!(world.state.bases["std"].good, None, "nothing has proved it");
}

#[test]
fn a_user_can_control_a_base_rollout() {
    let mut world = settled(4, "v1");
    let kind = Strategy::Canary { share: Share::Count(1), wait: Wait::Promotion };
    world.apply(&fleet(4, "v2", Update { kind, ..update() }));
    let rollout_action = |world: &mut World, action| {
        let step = BaseStep::RolloutAction { action };
        world.propose(Command::Base { at: world.time(), base: name("std"), to: None, seen: None, step })
    };
    assert!(matches!(rollout_action(&mut world, RolloutAction::Promote), Applied::Rejected(_)));
    world.until(30_000, |world| world.state.bases["std"].rollout.phase == RolloutPhase::Held);
    world.run(30_000);
    assert_eq!(running(&world).len(), 2, "it waits for someone");
    assert!(world.status().bases[0].rollout.message.contains("icefield rollout promote base/std"));
    rollout_action(&mut world, RolloutAction::Pause);
    rollout_action(&mut world, RolloutAction::Promote);
    world.run(10_000);
    assert_eq!(running(&world).len(), 2);
    rollout_action(&mut world, RolloutAction::Resume);
    follow(&mut world, 2);
    assert_eq!(running(&world), BTreeSet::from(["v2".to_owned()]));
    assert!(matches!(rollout_action(&mut world, RolloutAction::Undo), Applied::Done(_)));
    follow(&mut world, 2);
    assert_eq!((rollout(&world), running(&world)), (RolloutState::RolledBack, BTreeSet::from(["v1".to_owned()])));
}

#[test]
fn one_node_rolls_back_alone_and_stays_there() {
    let mut world = settled(2, "v1");
    let back = |world: &mut World| {
        world.propose(Command::Node { at: world.time(), node: name("n1"), action: NodeAction::Rollback })
    };
    assert_eq!(back(&mut world), Applied::Rejected(NodeRejection::NoGoodSystem { node: name("n1") }.into()));
    world.apply(&fleet(2, "v2", update()));
    follow(&mut world, 1);
    assert!(matches!(back(&mut world), Applied::Done(_)));
    world.run(30_000);
    assert_eq!(running(&world), BTreeSet::from(["v1".to_owned(), "v2".to_owned()]));
    assert_eq!(rollout(&world), RolloutState::Done);
    world.apply(&fleet(2, "v3", update()));
    follow(&mut world, 1);
    assert_eq!(running(&world), BTreeSet::from(["v3".to_owned()]));
    // No node rolls back to a version that the base itself was rolled back from.
    let step = BaseStep::RolloutAction { action: RolloutAction::Undo };
    world.propose(Command::Base { at: world.time(), base: name("std"), to: None, seen: None, step });
    follow(&mut world, 1);
    assert_eq!(running(&world), BTreeSet::from(["v2".to_owned()]));
    assert!(matches!(back(&mut world), Applied::Done(_)));
    world.run(30_000);
    assert_eq!(running(&world), BTreeSet::from(["v1".to_owned(), "v2".to_owned()]));
}

#[test]
fn another_leader_continues() {
    let mut world = settled(6, "v1");
    world.apply(&fleet(6, "v2", update()));
    for _ in 0..20 {
        world.run(900);
        open(&world, 2);
        world.change_leader();
    }
    follow(&mut world, 2);
    assert_eq!((rollout(&world), running(&world)), (RolloutState::Done, BTreeSet::from(["v2".to_owned()])));
}

#[test]
fn the_rollout_waits_for_a_zone_whose_node_has_not_reported() {
    let only_first = |version: &str| {
        let mut spec = fleet(6, version, update());
        for (node, declared) in &mut spec.nodes {
            let zone = if node.as_str() == "n1" { "a" } else { "b" };
            declared.machine.labels.insert("zone".into(), zone.into());
        }
        spec
    };
    let mut world = settled(6, "v1");
    world.apply(&only_first("v1"));
    world.agents.get_mut("n1").unwrap().connected = false;
    world.change_leader();
    world.apply(&only_first("v2"));
    let asked = |world: &World| -> Vec<Name> {
        let nodes = world.state.bases["std"].nodes.iter().filter(|(_, asked)| asked.system == system("v2"));
        nodes.map(|(node, _)| node.clone()).collect()
    };
    world.run(800);
    assert!(asked(&world).is_empty() && !world.state.nodes["n1"].lost, "{:#?}", world.summary());
    // A lost node is omitted, and follows when it is back.
    world.until(5_000, |world| asked(world) == ["n2"]);
    assert!(world.state.nodes["n1"].lost);
    world.agents.get_mut("n1").unwrap().connected = true;
    follow(&mut world, 2);
    assert_eq!((rollout(&world), running(&world)), (RolloutState::Done, BTreeSet::from(["v2".to_owned()])));
}

/// Returns the system that a node was told to run.
fn asked(world: &World, node: &str) -> StorePath {
    world.state.bases["std"].nodes[node].system.clone()
}

fn is_open(world: &World, node: &str) -> bool {
    world.agents[node].system.as_ref().unwrap().is_open()
}

/// Returns a cluster with two nodes that are changing their system: `n1`, which was lost and is back, and another one,
/// which was told to run `second` meanwhile. Returns the name of that one, too.
fn two_on_their_way(second: &str) -> (World, &'static str) {
    let mut world = settled(6, "v1");
    world.apply(&fleet(6, "stuck", update()));
    world.until(5_000, |world| asked(world, "n1") == system("stuck"));
    world.run(1_000);
    world.agents.get_mut("n1").unwrap().connected = false;
    world.until(10_000, |world| world.state.nodes["n1"].lost);
    world.apply(&fleet(6, second, update()));
    let others = || ["n2", "n3", "n4", "n5", "n6"].into_iter();
    world.until(20_000, |world| others().any(|node| is_open(world, node)));
    world.agents.get_mut("n1").unwrap().connected = true;
    world.until(5_000, |world| !world.state.nodes["n1"].lost);
    let other = others().find(|node| is_open(&world, node)).unwrap();
    (world, other)
}

#[test]
fn nodes_switching_in_two_zones_finish_first() {
    let (mut world, other) = two_on_their_way("v2");
    // The two nodes are more than the one that a canary phase may change at once, and they may be in different zones.
    world.apply(&fleet(6, "v3", Update { max_unavailable: 1, ..update() }));
    world.until(20_000, |world| {
        let is_over = !is_open(world, other);
        assert!(is_over || asked(world, "n1") == system("stuck"), "{:#?}", world.summary());
        is_over
    });
    follow(&mut world, 1);
    assert_eq!((rollout(&world), running(&world)), (RolloutState::Done, BTreeSet::from(["v3".to_owned()])));
}

#[test]
fn nodes_stuck_in_two_zones_are_told_to_switch_again() {
    let (mut world, _) = two_on_their_way("stuck-2");
    world.apply(&fleet(6, "v3", update()));
    world.until(120_000, |world| rollout(world) == RolloutState::Done);
    assert_eq!(running(&world), BTreeSet::from(["v3".to_owned()]));
}

#[test]
fn a_step_that_was_decided_before_the_base_changed_is_rejected() {
    let mut world = settled(4, "v1");
    let before = world.state.version;
    world.apply(&fleet(4, "v2", update()));
    let mut proceed = |seen: StateVersion| {
        let step = BaseStep::Proceed;
        world.propose(Command::Base { at: world.time(), base: name("std"), to: None, seen: Some(seen), step })
    };
    let refused = proceed(before);
    assert!(matches!(refused, Applied::Rejected(Rejection::Stale { seen, .. }) if seen == before), "{refused:?}");
    assert!(matches!(proceed(StateVersion::new(u64::MAX)), Applied::Done(_)));
}
