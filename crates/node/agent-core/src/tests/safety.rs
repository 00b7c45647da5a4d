//! The cases in which a process must not start, or must not go on.

use super::table::up;
use super::*;
use crate::has_lost_endpoint;

#[test]
fn a_singleton_starts_only_in_the_first_half_of_a_lease() {
    let mut world = World::new(node_config(&[("web/0", &Unit { singleton: true, ..unit(1, None) })]));
    assert_eq!(world.due(), None, "the next lease wakes the agent");
    world.state.extend_lease(Duration::from_secs(4), world.now);
    world.now = Duration::from_secs(2);
    assert_eq!(world.due(), None);
    world.state.extend_lease(Duration::from_secs(4), world.now);
    world.now = Duration::from_millis(3_999);
    assert_eq!(world.reconcile(), ["start web/0"]);
}

#[test]
fn a_kill_skips_the_grace_period() {
    let mut world = up(&unit(1, None));
    world.state.kill(&web(), world.now);
    assert_eq!(world.reconcile(), ["kill web/0"]);
}

#[test]
fn a_container_that_is_held_for_commands_is_never_checked() {
    let mut config = node_config(&[("web/0", &unit(1, Some(health())))]);
    config.replicas.get_mut(&web()).unwrap().held = true;
    let mut world = World::new(config);
    assert_eq!(world.reconcile(), ["start web/0"]);
    world.on_event("web/0", started());
    assert_eq!((world.due(), world.report().as_str()), (None, "running 0"));
}

#[test]
fn readiness_also_needs_the_routed_port() {
    let routed = |route_check| {
        let mut world = up(&Unit { route_check: Some(route_check), ..unit(1, Some(health())) });
        let Action::Probe { routed, .. } = world.decide().0.remove(0) else { panic!("no probe") };
        routed
    };
    assert_eq!(routed(Health { probe: Probe::Tcp { port: name("site") }, ..health() }), Some(name("site")));
    assert_eq!(routed(health()), None, "the check itself uses that port");
}

#[test]
fn a_process_loses_its_endpoint_with_its_address_or_to_another_replica() {
    let (old, new) = (unit(1, None), unit(2, None));
    let own = Incarnation { ports: [(name("http"), 80)].into(), ..incarnation(&old) };
    let is_lost = |unit: &Unit, ports: [u16; 2], change: fn(&mut NodeConfig)| {
        let mut config = node_config(&[("web/0", unit), ("web/1", unit)]);
        for (replica, port) in config.replicas.values_mut().zip(ports) {
            replica.ports = [(name("http"), port)].into();
        }
        change(&mut config);
        has_lost_endpoint(&own, &config, &config.replicas[&web()])
    };
    assert!(!is_lost(&old, [80, 81], |_| {}) && is_lost(&old, [82, 81], |_| {}));
    assert!(is_lost(&old, [80, 81], |config| config.address = "10.0.0.2".into()));
    assert!(is_lost(&old, [80, 81], |config| config.replicas.get_mut(&web()).unwrap().ip = Some([10, 1, 0, 2].into())));
    // Until its successor can start, an old revision may keep a port that no other replica needs.
    assert_eq!([[80, 81], [82, 81], [82, 80]].map(|ports| is_lost(&new, ports, |_| {})), [false, false, true]);
}
