//! Services that need a good clock.

use icefield_api::{ClockBound, ClockReport, ClockState};
use icefield_cluster::view::plan_report;
use icefield_spec::{Base, CLOCK_LABEL, Condition, Name, Nanos, Spec, TimeSync, Timestamp};

use crate::declare::{name, web};
use crate::world::World;

/// Returns a spec in which `web` needs a clock within a millisecond, and `n1` and `n2` of three nodes have a time source.
fn timed() -> Spec {
    let mut spec = web(3, "v1", 1);
    let time = Some(TimeSync::Ntp { servers: vec!["10.0.0.1".into()], interval: None });
    spec.bases.insert(name("timed"), Base { time, ..Base::default() });
    spec.nodes.values_mut().take(2).for_each(|node| node.machine.base = Some(name("timed")));
    let within = Condition { at_most: Some(1_000_000), ..Condition::default() };
    spec.services.get_mut("web").unwrap().rules.require.insert(CLOCK_LABEL.into(), within);
    spec
}

fn grade(world: &mut World, node: &str, micros: Option<u64>) {
    let at = Timestamp::EPOCH;
    let bound = micros.map(|micros| Nanos::new(micros * 1_000)).map(|error| ClockBound {
        offset_ns: 0,
        error,
        grade: Some(error),
        since: at,
    });
    let report = ClockReport { at, state: ClockState::Synchronised, source: None, bound, leap: false, receiver: None };
    world.agents.get_mut(node).unwrap().clock = Some(report);
    world.run(1_000);
}

fn node(world: &World) -> Option<String> {
    world.node_of("web/0").as_ref().map(Name::to_string)
}

fn world() -> World {
    let mut world = World::new(3);
    world.apply(&timed());
    world
}

#[test]
fn a_replica_follows_the_good_clocks_of_nodes_with_a_source() {
    let mut world = world();
    grade(&mut world, "n3", Some(1));
    grade(&mut world, "n1", Some(2_000));
    assert_eq!(node(&world), None);
    grade(&mut world, "n2", Some(1_000));
    grade(&mut world, "n1", Some(100));
    world.change_leader();
    world.run(1_000);
    assert_eq!(node(&world).unwrap(), "n2");

    let basis = world.state.basis;
    grade(&mut world, "n1", Some(500));
    assert_eq!(world.state.basis, basis, "a grade that concerns no service leaves plans valid");
    grade(&mut world, "n2", None);
    assert_eq!(node(&world).unwrap(), "n1");
    assert!(world.messages().iter().any(|message| message.contains("n2 no longer has a clock within 1ms")));
}

#[test]
fn a_clock_that_wavers_loses_its_replicas_each_time_but_gets_them_back_only_a_few_times() {
    let mut world = world();
    let mut returns = 0;
    for _ in 0..30 {
        grade(&mut world, "n1", Some(500));
        returns += usize::from(node(&world).is_some());
        grade(&mut world, "n1", Some(5_000));
        assert_eq!(node(&world), None);
    }
    assert_eq!(returns, 10);
}

#[test]
fn a_file_can_declare_a_source_and_its_first_user_at_once() {
    let mut world = World::settled(&web(3, "v1", 1));
    assert!(plan_report(&world.state, &timed().resolve()).unplaced.is_empty());
    world.apply(&timed());
    world.run(1_000);
    assert_eq!(plan_report(&world.state, &timed().resolve()).unplaced.len(), 1, "now the clocks are known to be bad");
}
