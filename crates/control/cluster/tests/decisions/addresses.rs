//! The addresses of a node's subnet limit its sandboxes.

use icefield_spec::{Bytes, Container, Cpu, Image, Run};

use crate::declare::{service, spec};
use crate::world::World;

#[test]
fn a_sandbox_without_a_free_address_is_pending_until_another_node_has_one() {
    let mut web = service("v1", 254);
    let command = vec!["serve".into(), "v1".into()];
    web.unit.run = Run::Container(Box::new(Container { command, ..Container::new(Image::Registry("app".into())) }));
    web.unit.cpu = Cpu::from_millis(10);
    web.unit.memory = Bytes::new(16 << 20);
    let services = [("web", web), ("plain", service("v1", 1))];

    let mut world = World::new(2);
    world.apply(&spec(1, &services));
    world.until(20_000, |world| world.healthy("web") >= 253 && world.healthy("plain") == 1);
    assert_eq!(world.placed(), 253);
    let status = serde_json::to_string(&world.status()).unwrap();
    assert!(status.contains("free up 1 IP address on n1"), "{status}");

    world.apply(&spec(2, &services));
    world.until(20_000, |world| world.healthy("web") == 254);
}
