//! Traffic between services that the mesh has measured.

use icefield_cluster::Command;
use icefield_cluster::observe::TrafficAverages;
use icefield_spec::{Bytes, Flow, Mesh, Port, ServiceName, Spec};

use crate::declare::{name, service, spec};
use crate::world::World;

const MIB: u64 = 1 << 20;

/// Returns a spec in which `web` uses `api`, and not `vault`.
fn talking(web: u32, locality: bool) -> Spec {
    let mut web = service("web", web);
    web.unit.uses = vec![name::<ServiceName>("api").into()];
    let mut spec = spec(6, &[("api", service("api", 1)), ("vault", service("vault", 1)), ("web", web)]);
    for service in spec.services.values_mut() {
        service.unit.ports = [(name("http"), Port::Dynamic)].into();
    }
    spec.mesh = Some(Mesh { locality, ..Mesh::default() }.into());
    spec
}

fn flow(service: &str, rate: u64) -> Flow {
    Flow { caller: name("web"), service: name(service), rate }
}

/// Measures `flows` in each of `steps` steps. Returns the number of commands that this causes.
fn measure(world: &mut World, averages: &mut TrafficAverages, flows: &[Flow], steps: usize) -> usize {
    let mut commands = 0;
    for _ in 0..steps {
        let changes = averages.step(&world.state, flows.to_vec());
        if !changes.is_empty() {
            world.propose(Command::Traffic { changes });
            commands += 1;
        }
    }
    commands
}

fn recorded(world: &World) -> Vec<(&str, u64)> {
    let flows = world.state.traffic.values().flatten();
    flows.map(|(service, rate)| (service.as_str(), rate.get() / MIB)).collect()
}

#[test]
fn rates_are_summed_and_recorded_rarely_and_end_with_the_traffic() {
    let mut world = World::settled(&talking(2, true));
    let mut averages = TrafficAverages::default();
    let of_two_nodes = [flow("api", 10 * MIB), flow("api", 10 * MIB)];
    assert!(measure(&mut world, &mut averages, &of_two_nodes, 200) < 10);
    assert!(matches!(recorded(&world)[..], [("api", 13..=20)]), "{:?}", recorded(&world));
    // Neither a new leader nor a step without samples changes anything.
    averages = TrafficAverages::default();
    assert_eq!(measure(&mut world, &mut averages, &[], 1), 0);
    measure(&mut world, &mut averages, &[], 200);
    assert!(world.state.traffic.is_empty());
}

#[test]
fn a_node_can_claim_only_a_bounded_rate_with_services_that_its_replicas_use() {
    let mut world = World::settled(&talking(2, true));
    let mut averages = TrafficAverages::default();
    measure(&mut world, &mut averages, &["api", "vault", "web", "nothing"].map(|to| flow(to, u64::MAX)), 200);
    assert!(matches!(recorded(&world)[..], [("api", 42..=64)]), "{:?}", recorded(&world));
    world.apply(&talking(2, false));
    measure(&mut world, &mut averages, &[flow("api", u64::MAX)], 1);
    assert!(world.state.traffic.is_empty());
}

#[test]
fn measured_traffic_pulls_a_new_replica_unless_it_is_switched_off_or_declared() {
    let is_pulled = |change: fn(&mut Spec)| {
        let mut world = World::settled(&talking(0, true));
        world.propose(Command::Traffic { changes: vec![flow("api", 50 * MIB)] });
        let mut next = talking(1, true);
        change(&mut next);
        world.apply(&next);
        world.until(10_000, |world| world.healthy("web") == 1);
        world.node_of("web/0") == world.node_of("api/0")
    };
    assert!(is_pulled(|_| {}));
    assert!(!is_pulled(|spec| spec.mesh = Some(Mesh::default().into())));
    assert!(!is_pulled(|spec| {
        spec.services.get_mut("api").unwrap().rules.talks_to = [(name("web"), Bytes::new(1))].into();
    }));
}
