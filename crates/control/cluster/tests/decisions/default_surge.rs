//! The default rollout: an extra replica starts first, where there is capacity.

use icefield_api::RolloutState;
use icefield_spec::{Millis, Service, Spec, Update};

use crate::declare::{name, only, service, updated};
use crate::world::World;

fn preferring_surge(version: &str, replicas: u32) -> Spec {
    updated(1, version, replicas, Update { prefer_surge: true, ..Update::default() })
}

fn rollout_message(world: &World, service: &str) -> String {
    let status = world.status().services.into_iter().find(|status| status.name.as_str() == service);
    status.and_then(|status| status.rollout).map(|rollout| rollout.message).unwrap_or_default()
}

/// Returns a node with `api` and `web`, and with capacity for one more replica.
fn room_for_one(api: &str, web: &str) -> Spec {
    let mut spec = preferring_surge(web, 1);
    spec.services.insert(name("api"), preferring_surge(api, 1).services["web"].clone());
    spec.services.insert(name("batch"), service("v1", 5));
    spec
}

#[test]
fn concurrent_rollouts_share_surge_capacity() {
    let mut world = World::settled(&room_for_one("v1", "v1"));
    world.reset_counts();
    world.apply(&room_for_one("v2", "v2"));
    world.until(30_000, |world| {
        rollout_message(world, "web").ends_with("the rollout of api to free capacity for a surge replica")
    });
    world.until(30_000, |world| world.is_settled() || world.healthy("api") == 0);
    assert_eq!((world.rollout(), world.revisions(), world.fewest_known), (RolloutState::Done, only("v2"), 1));
}

#[test]
fn a_rollout_waits_for_the_capacity_of_another_no_longer_than_its_deadline() {
    let mut world = World::settled(&room_for_one("v1", "v1"));
    let mut slow = room_for_one("v2-never", "v2");
    slow.services.get_mut("api").unwrap().update.deadline = Millis::new(3_600_000);
    world.apply(&slow);
    let waited = world.until(30_000, |world| world.revisions() == only("v2"));
    assert!(waited >= 10_000, "{waited}");
}

#[test]
fn an_extra_replica_that_fails_beside_the_old_one_gets_a_hint_about_undeclared_ports() {
    let mut world = World::settled(&preferring_surge("v1", 1));
    world.apply(&preferring_surge("v2-never", 1));
    world.until(30_000, World::is_rolled_back);
    assert!(world.messages().iter().any(|message| message.contains("declare that in `ports`")));
}

#[test]
fn a_single_replica_is_replaced_without_a_gap_and_untouched_by_a_bad_release() {
    let mut world = World::settled(&preferring_surge("v1", 1));
    world.reset_counts();
    world.apply(&preferring_surge("v2", 1));
    world.until(30_000, World::is_settled);
    assert_eq!((world.revisions(), world.fewest_known, world.most_placed), (only("v2"), 1, 2));
    world.apply(&preferring_surge("v3-never", 1));
    world.until(30_000, World::is_rolled_back);
    assert_eq!((world.revisions(), world.fewest_known), (only("v2"), 1));
}

#[test]
fn a_preferred_surge_never_evicts_and_is_skipped_without_capacity() {
    let full = |version| {
        let mut spec = preferring_surge(version, 2);
        spec.services.insert(name("batch"), Service { priority: -10, ..service("v1", 6) });
        spec
    };
    let mut world = World::settled(&full("v1"));
    world.reset_counts();
    world.apply(&full("v2"));
    world.until(30_000, |world| rollout_message(world, "web").starts_with("replacing replicas in place"));
    world.until(30_000, |world| world.is_settled() || world.healthy("batch") < 6);
    assert_eq!((world.rollout(), world.revisions(), world.fewest_known), (RolloutState::Done, only("v2"), 1));
}

#[test]
fn a_former_singleton_gets_no_surge_replica() {
    let mut before = preferring_surge("v1", 1);
    before.services.get_mut("web").unwrap().unit.singleton = true;
    let mut world = World::settled(&before);
    world.apply(&preferring_surge("v2", 1));
    world.until(30_000, |world| world.revisions() == only("v2") || world.placed() > 1);
    assert_eq!(world.placed(), 1);
}
