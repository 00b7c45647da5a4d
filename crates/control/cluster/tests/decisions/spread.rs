//! The spread of a service is restored after an outage.

use icefield_spec::Service;

use crate::declare::{service, singleton, spec};
use crate::world::World;

/// Returns a cluster of three nodes, of which `n3` was lost and is back.
fn after_an_outage(web: Service) -> World {
    let mut world = World::settled(&spec(3, &[("web", web)]));
    for connected in [false, true] {
        world.agents.get_mut("n3").unwrap().connected = connected;
        world.until(60_000, |world| world.state.nodes["n3"].lost != connected && (!connected || world.is_settled()));
        world.run(3_000);
    }
    world
}

fn on_n3(world: &World) -> usize {
    world.state.placed.on_node("n3").count()
}

#[test]
fn replicas_return_one_at_a_time_once_the_node_has_stayed() {
    let mut world = after_an_outage(service("v1", 6));
    world.reset_counts();
    world.run(12_000);
    assert_eq!(on_n3(&world), 0);
    world.until(30_000, |world| on_n3(world) == 2 && world.is_settled());
    assert_eq!(world.fewest_known, 5);
    let version = world.state.version;
    world.run(60_000);
    assert_eq!(world.state.version, version, "nothing moves any further");
}

#[test]
fn singletons_and_replicas_with_a_move_cost_stay() {
    let mut costly = service("v1", 3);
    costly.rules.move_cost = Some(5);
    for web in [singleton("v1", 3), costly] {
        let mut world = after_an_outage(web);
        world.run(60_000);
        assert_eq!(on_n3(&world), 0);
    }
}
