//! Tests replicas that must not run for a while, because their volumes are copied.

use super::*;

fn hold(world: &mut World, is_held: bool) {
    let held = is_held.then(|| ("web/0".parse().unwrap(), "waiting for a copy".to_owned()));
    world.state.set_held(held.into_iter().collect());
}

#[test]
fn a_held_replica_stops_and_restarts_when_released() {
    let mut world = World::new(node_config(&[("web/0", &unit(1, None))]));
    let id = "web/0".parse().unwrap();
    assert_eq!(world.reconcile(), ["start web/0"]);
    world.on_event("web/0", started());
    assert!(world.reconcile().is_empty());
    hold(&mut world, true);
    assert_eq!(world.reconcile(), ["stop web/0"]);
    assert!(!world.state.is_quiesced(&id), "it has not ended yet");
    world.on_event("web/0", ended("exit status 0"));
    assert!(world.state.is_quiesced(&id));
    assert_eq!((world.reconcile(), world.due()), (vec![], None), "the agent sleeps meanwhile");
    assert_eq!(world.report(), "starting 0: waiting for a copy");
    hold(&mut world, false);
    assert_eq!(world.reconcile(), ["start web/0"]);
}

#[test]
fn an_unassigned_held_replica_is_removed() {
    let mut world = World::new(node_config(&[("web/0", &unit(1, None))]));
    hold(&mut world, true);
    assert!(world.reconcile().is_empty(), "it does not start");
    world.plan = Some(node_config(&[]));
    assert_eq!(world.reconcile(), ["remove web/0"]);
}
