//! Restarts advance like rollouts, and replace only the processes.

use std::cell::Cell;

use icefield_api::{RolloutAction, RolloutState};
use icefield_cluster::{Applied, Command};
use icefield_spec::{Millis, ReplicaIndex, Share, Spec, Wait};

use crate::declare::{blue_green, canary, name, surging, web};
use crate::world::World;

/// Restarts "web" and checks that its four replicas stay where they are, each with a new process.
fn restarted(declared: &Spec, meanwhile: impl Fn(&mut World)) -> World {
    let mut world = World::settled(declared);
    let before = world.state.placed.placement().clone();
    world.reset_counts();
    assert!(matches!(world.rollout_action(RolloutAction::Restart), Applied::Done(_)));
    meanwhile(&mut world);
    world.until(120_000, World::is_settled);
    assert_eq!(world.rollout(), RolloutState::Done);
    assert_eq!(*world.state.placed.placement(), before);
    let restarts = &world.state.services["web"].restarts;
    assert_eq!(restarts.keys().copied().collect::<Vec<_>>(), [0, 1, 2, 3].map(ReplicaIndex::new));
    world
}

#[test]
fn no_more_are_down_than_an_update_may_take() {
    let wait = Wait::Hold(Millis::new(5_000));
    let cases = [
        (web(3, "v1", 4), 3, 4),
        (canary("v1", Share::Percent(50), wait), 3, 4),
        (surging("v1", 1), 4, 5),
        (blue_green("v1", Wait::Promotion, 1_000), 4, 5),
    ];
    for (declared, fewest, most) in cases {
        let world = restarted(&declared, |_| {});
        assert_eq!((world.fewest_known, world.most_placed), (fewest, most), "{:?}", declared.services["web"].update);
    }
}

#[test]
fn another_leader_resumes_it() {
    let world = restarted(&web(3, "v1", 4), |world| {
        world.run(2_500);
        world.change_leader();
    });
    assert_eq!(world.fewest_known, 3);
}

#[test]
fn a_scale_in_the_middle_of_a_restart_is_followed() {
    let mut world = World::settled(&web(3, "v1", 4));
    world.rollout_action(RolloutAction::Restart);
    world.run(1_500);
    world.propose(Command::Scale { at: world.time(), service: name("web"), replicas: Some(6) });
    world.until(120_000, World::is_settled);
    assert_eq!((world.rollout(), world.placed()), (RolloutState::Done, 6));
}

#[test]
fn a_replica_that_only_helps_out_is_not_counted_as_restarted() {
    let mut world = World::settled(&surging("v1", 1));
    world.rollout_action(RolloutAction::Restart);
    let most = Cell::new(0);
    world.until(120_000, |world| {
        let rollout = world.status().services[0].rollout.clone();
        most.set(most.get().max(rollout.and_then(|rollout| rollout.restarted).unwrap_or(0)));
        world.is_settled()
    });
    assert_eq!(most.get(), 4);
}
