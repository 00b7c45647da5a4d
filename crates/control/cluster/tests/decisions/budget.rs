//! The disruption budget, which all planned work shares.

use icefield_api::{ConditionKind, DisruptionWait, DrainOutcome, NodeAction, RolloutAction};
use icefield_cluster::{Command, view};
use icefield_spec::{ReplicaIndex, Share, Wait};

use crate::declare::{canary, members, name, spec, store, web};
use crate::world::World;

fn act_on_node_of(world: &mut World, replica: &str, action: NodeAction) {
    let node = world.state.pinned_to(&replica.parse().unwrap()).unwrap().clone();
    world.propose(Command::Node { at: world.time(), node, action });
}

fn stays_above(world: &mut World, service: &str, least: usize, millis: u64) {
    let end = world.now + millis;
    world.until(2 * millis, |world| {
        assert!(world.healthy(service) >= least, "{:#?}", world.messages());
        world.now >= end
    });
}

#[test]
fn the_second_drain_waits_until_the_first_replica_is_back_or_it_is_forced() {
    let mut world = World::settled(&spec(3, &[("db", store("v1", 3))]));
    act_on_node_of(&mut world, "db/0", NodeAction::Drain);
    world.run(1_000);
    act_on_node_of(&mut world, "db/1", NodeAction::Drain);
    stays_above(&mut world, "db", 2, 5_000);
    let report = view::drain_report(&world.state, &world.seen, &world.node_of("db/1").unwrap(), world.time()).unwrap();
    let DrainOutcome::Stops { waits_for, .. } = &report.replicas[0].outcome else { panic!("{report:?}") };
    assert_eq!(*waits_for, Some(DisruptionWait::Unavailable { replica: "db/0".parse().unwrap() }));
    act_on_node_of(&mut world, "db/0", NodeAction::Uncordon);
    stays_above(&mut world, "db", 2, 5_000);
    assert_eq!(world.node_of("db/1"), None);
    act_on_node_of(&mut world, "db/2", NodeAction::ForceDrain);
    world.until(1_000, |world| world.healthy("db") == 1);
}

#[test]
fn a_service_that_is_on_one_node_stops_with_it() {
    let mut world = World::settled(&spec(1, &[("db", store("v1", 3))]));
    act_on_node_of(&mut world, "db/0", NodeAction::Drain);
    world.until(1_000, |world| world.healthy("db") == 0);
}

#[test]
fn restarts_and_reloads_take_turns() {
    let mut world = World::settled(&web(3, "v1", 4));
    for index in [0, 1] {
        world.rollout_action(RolloutAction::RestartReplica(ReplicaIndex::new(index)));
    }
    let processes = world.agents.values_mut().flat_map(|agent| &mut agent.node.processes);
    processes.filter(|(replica, _)| replica.index.get() > 1).for_each(|(_, process)| process.needs_reload = true);
    world.run(100);
    let queued = world.status().services.remove(0).rollout.unwrap().queued_restarts;
    assert_eq!(queued[0].waits_for, Some(DisruptionWait::Unavailable { replica: "web/0".parse().unwrap() }));
    stays_above(&mut world, "web", 3, 10_000);
    assert_eq!(world.state.services["web"].restarts.len(), 4);
    assert!(world.is_settled());
}

#[test]
fn the_primary_goes_last_and_hands_over_once() {
    let mut world = World::settled(&spec(3, &[("db", members("v1", 3))]));
    world.primaries.clear();
    world.apply(&spec(3, &[("db", members("v2", 3))]));
    stays_above(&mut world, "db", 2, 15_000);
    assert!(world.is_settled());
    assert_eq!(world.primaries.len(), 1);
    world.propose(Command::RolloutAction { at: world.time(), service: name("db"), action: RolloutAction::Restart });
    stays_above(&mut world, "db", 2, 15_000);
    assert_eq!(world.primaries.len(), 2);
}

#[test]
fn a_rollout_excuses_only_the_replicas_that_it_replaces() {
    let held = |version| canary(version, Share::Count(1), Wait::Promotion);
    let mut world = World::settled(&held("v1"));
    world.apply(&held("v2"));
    let end = world.now + 5_000;
    world.until(10_000, |world| {
        assert_eq!(world.status().conditions, []);
        world.now >= end
    });
    let node = world.node_of("web/3").unwrap();
    world.agents.get_mut(&node).unwrap().node.processes.get_mut(&"web/3".parse().unwrap()).unwrap().crash(world.now);
    world.until(1_000, |world| world.status().conditions.iter().any(|one| one.kind == ConditionKind::ServiceDegraded));
}
