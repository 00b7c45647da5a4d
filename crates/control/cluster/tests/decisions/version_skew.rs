//! Agents that are older than their servers.

use crate::declare::web;
use crate::world::World;

#[test]
fn a_node_that_cannot_read_its_config_has_a_condition_and_gets_no_new_replicas() {
    let mut world = World::settled(&web(3, "v1", 3));
    let set = |world: &mut World, reason: Option<&str>| {
        world.agents.get_mut("n1").unwrap().unreadable_config = reason.map(Into::into);
        world.run(60_000);
        serde_json::to_string(&world.status().conditions).unwrap()
    };
    let conditions = set(&mut world, Some("unknown field `swap`"));
    assert!(conditions.contains("n1") && conditions.contains("unknown field `swap`"), "{conditions}");

    world.apply(&web(3, "v1", 9));
    world.until(20_000, |world| world.healthy("web") == 9);
    assert_eq!(world.state.placed.on_node("n1").count(), 1);

    assert_eq!(set(&mut world, None), "[]");
    world.apply(&web(3, "v1", 12));
    world.until(20_000, |world| world.healthy("web") == 12);
    assert_eq!(world.state.placed.on_node("n1").count(), 4);
}
