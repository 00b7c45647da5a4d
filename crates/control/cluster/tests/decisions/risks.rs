//! Nodes that show signs of failing.

use icefield_api::{FailureSignal, Risk, RiskLevel};
use icefield_cluster::Command;
use icefield_cluster::view::endpoints;
use icefield_spec::{RiskPolicy, Service, Spec};

use crate::declare::{name, service, singleton, spec, web};
use crate::world::World;

fn with_policy(mut spec: Spec, policy: RiskPolicy) -> Spec {
    spec.policy.risks = Some(policy);
    spec
}

fn mark(world: &mut World, node: &str, level: Option<RiskLevel>) {
    let risk = level.map(|level| Risk { level, signal: FailureSignal::DiskErrors });
    world.propose(Command::Risks { at: world.time(), changes: [(name(node), risk)].into() });
}

fn weights(world: &World) -> Vec<Option<u16>> {
    endpoints(&world.state, &world.seen, &name("web")).endpoints.iter().map(|endpoint| endpoint.weight).collect()
}

#[test]
fn traffic_leaves_first_and_then_replicas_but_only_if_that_is_asked_for() {
    let mut world = World::settled(&with_policy(web(3, "v1", 3), RiskPolicy::Report));
    mark(&mut world, "n1", Some(RiskLevel::High));
    world.run(10_000);
    assert_eq!((weights(&world), world.state.placed.on_node("n1").count()), (vec![None; 3], 1));

    mark(&mut world, "n1", Some(RiskLevel::Raised));
    world.apply(&with_policy(web(3, "v1", 3), RiskPolicy::Avoid));
    world.run(10_000);
    assert_eq!(weights(&world), [Some(6_000), Some(12_000), Some(12_000)]);

    world.reset_counts();
    mark(&mut world, "n1", Some(RiskLevel::High));
    world.until(10_000, |world| world.state.placed.on_node("n1").count() == 0 && world.is_settled());
    world.run(1_000);
    assert_eq!((weights(&world), world.fewest), (vec![None; 3], 2));
    assert!(world.messages().iter().any(|message| message.contains("n1 has a high risk of failure: disk errors")));
}

#[test]
fn a_few_leave_at_a_time_and_singletons_stay() {
    let names = ["a", "b", "c", "d", "e", "f", "g"];
    let mut services: Vec<(&str, Service)> = names.map(|name| (name, service("v1", 1))).into();
    services.push(("one", singleton("v1", 1)));
    let mut world = World::new(2);
    world.apply(&spec(1, &services));
    world.until(10_000, World::is_settled);
    world.apply(&with_policy(spec(2, &services), RiskPolicy::Avoid));
    world.run(3_000);
    mark(&mut world, "n1", Some(RiskLevel::High));
    let mut left = |millis| {
        world.run(millis);
        world.state.placed.on_node("n1").count()
    };
    assert_eq!([left(4_000), left(2_000), left(20_000)], [4, 1, 1]);
}

#[test]
fn a_risk_is_a_cost_and_no_ban() {
    let mut world = World::settled(&with_policy(spec(2, &[]), RiskPolicy::Avoid));
    world.run(3_000);
    mark(&mut world, "n1", Some(RiskLevel::High));
    let unspread = |replicas| Service { rules: icefield_spec::Rules::default(), ..service("v1", replicas) };
    for (replicas, on_n1) in [(8, 0), (11, 3)] {
        world.apply(&with_policy(spec(2, &[("web", unspread(replicas))]), RiskPolicy::Avoid));
        world.until(10_000, World::is_settled);
        assert_eq!(world.state.placed.on_node("n1").count(), on_n1);
    }
}
