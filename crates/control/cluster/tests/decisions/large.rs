//! Specs with so many replicas that the leader divides its work.

use icefield_api::RolloutState;
use icefield_cluster::reconcile::{Reconciler, reconcile};

use crate::declare::{service, spec};
use crate::world::World;

/// Returns a cluster of one node with a new spec: two large services, of which hardly anything fits, and an empty one after them.
fn crowded() -> World {
    let mut world = World::settled(&spec(1, &[]));
    world.run(200);
    world.apply(&spec(1, &[("a", service("1", 11_000)), ("b", service("1", 11_000)), ("z", service("1", 0))]));
    world
}

#[test]
fn a_placement_that_was_prepared_without_the_observations_is_the_same() {
    let mut world = crowded();
    let mut reconciler = Reconciler::new();
    let inputs = reconciler.needs_preparation(&world.state, &world.seen).unwrap();
    reconciler.prepare(&world.state, &inputs);
    assert!(reconciler.needs_preparation(&world.state, &world.seen).is_none());
    let now = world.time();
    let commands = reconciler.reconcile(&world.state, &mut world.seen, &world.config, now);
    assert!(!commands.is_empty());
    assert_eq!(commands, reconcile(&world.state, &world.seen, &world.config, now));
}

#[test]
fn large_rollouts_that_wait_leave_others_their_turn() {
    let mut world = crowded();
    let mut reconciler = Reconciler::new();
    assert_eq!(world.state.services["z"].rollout.state, RolloutState::Progressing);
    for _ in 0..5 {
        let now = world.time();
        for command in reconciler.reconcile(&world.state, &mut world.seen, &world.config, now) {
            world.propose(command);
        }
    }
    let states = ["a", "b", "z"].map(|service| world.state.services[service].rollout.state);
    assert_eq!(states, [RolloutState::Progressing, RolloutState::Progressing, RolloutState::Done]);
}
