//! Rebalance plans based on usage and forecasts: their moves and capacity reservations.

use std::sync::atomic::{AtomicU32, Ordering};

use icefield_api::RebalanceProposal;
use icefield_cluster::reconcile::{Forecasts, Search, check, propose};
use icefield_cluster::state::RebalanceStep;
use icefield_cluster::{Applied, Command};
use icefield_placement::Annealing;
use icefield_spec::{Cpu, Millis, Service, Spec};

use crate::declare::{name, service, spec};
use crate::world::World;

/// Returns a service whose replicas each take this many tenths of a node's CPUs.
fn tenths(replicas: u32, tenths: u64) -> Service {
    let node = spec(1, &[]).fleet().next().unwrap().machine.cpu;
    let mut service = service("v1", replicas);
    service.unit.cpu = Cpu::from_millis(node.millis() * tenths / 10);
    service.rules.spread.clear();
    service
}

/// Returns three nodes with one replica of `web` and two of `small`, which leave no node capacity for another of `web`.
fn fragmented(web: u32, others: u32) -> Spec {
    spec(3, &[("web", tenths(web, 8)), ("small", tenths(2, 3)), ("other", tenths(others, 8))])
}

fn plan(world: &World, forecasts: &Forecasts) -> RebalanceProposal {
    let calls = AtomicU32::new(0);
    let stop = || calls.fetch_add(1, Ordering::Relaxed) > 50;
    let spent = || f64::from(calls.load(Ordering::Relaxed)) / 50.0;
    propose(
        &world.state,
        &Search { solvers: &[&Annealing], forecasts, moves: None, threads: 1, stop: &stop, spent: &spent },
    )
    .unwrap()
}

fn accept(world: &mut World, proposal: RebalanceProposal) {
    let changes = check(&world.state, &proposal.changes).unwrap();
    let step = RebalanceStep::Start { seen: proposal.version, changes, reservations: proposal.reservations };
    let applied = world.propose(Command::Rebalance { at: world.time(), step });
    assert!(matches!(applied, Applied::Done(_)), "{applied:?}");
    world.until(60_000, |world| world.state.rebalance.is_none() && world.is_settled());
    world.run(1_000);
}

fn expecting(world: &World, more: u32) -> Forecasts {
    Forecasts {
        expected: [(name("web"), more)].into(),
        until: world.time() + Millis::new(300_000),
        ..Forecasts::default()
    }
}

/// Returns the world of [`fragmented`] after a plan has freed capacity for one more replica of `web`.
fn reserved() -> World {
    let mut world = World::settled(&fragmented(1, 0));
    let proposal = plan(&world, &expecting(&world, 2));
    assert_eq!((proposal.changes.len(), proposal.reservations.len(), proposal.unreserved), (1, 1, 1), "{proposal:?}");
    accept(&mut world, proposal);
    assert_eq!(world.status().reservations.len(), 1, "{:?}", world.messages());
    world
}

fn has_said(world: &World, message: &str) -> bool {
    world.messages().iter().any(|own| own.contains(message))
}

#[test]
fn reserved_capacity_is_kept_from_others_and_given_to_the_service() {
    let mut world = reserved();
    let node = world.status().reservations[0].node.clone();
    world.apply(&fragmented(1, 1));
    world.run(3_000);
    assert_eq!(world.node_of("other/0"), None);
    world.apply(&fragmented(2, 0));
    world.until(30_000, World::is_settled);
    assert_eq!((world.node_of("web/1"), world.status().reservations), (Some(node), Vec::new()));
}

#[test]
fn the_service_gets_its_capacity_even_if_others_wait_for_it() {
    let mut world = reserved();
    world.apply(&fragmented(1, 1));
    world.run(3_000);
    world.apply(&fragmented(2, 1));
    world.run(3_000);
    assert!(world.node_of("web/1").is_some() && world.node_of("other/0").is_none(), "{:?}", world.messages());
}

#[test]
fn a_reservation_ends_at_its_time() {
    let mut world = reserved();
    world.apply(&fragmented(1, 1));
    world.change_leader();
    world.until(300_000, |world| world.node_of("other/0").is_some());
    assert!(has_said(&world, "1 reservation released: the forecast load did not arrive"), "{:?}", world.messages());
}

#[test]
fn no_running_replica_stays_down_for_a_reservation() {
    let mut world = reserved();
    let reserved = world.status().reservations[0].node.clone();
    let lost = world.node_of("web/0").unwrap();
    world.agents.get_mut(&lost).unwrap().lose_power();
    world.until(60_000, |world| world.node_of("web/0").as_ref() == Some(&reserved));
    assert!(has_said(&world, "released: a running replica needs the capacity"), "{:?}", world.messages());
}

#[test]
fn capacity_that_is_taken_meanwhile_is_not_reserved() {
    let mut world = World::settled(&fragmented(1, 0));
    let proposal = plan(&world, &expecting(&world, 1));
    // Without the move, the capacity is not free.
    accept(&mut world, RebalanceProposal { changes: Vec::new(), ..proposal });
    assert!(has_said(&world, "reserved capacity for 0 of 1 expected replicas"), "{:?}", world.messages());
    assert_eq!((world.placed(), world.status().reservations), (1, Vec::new()));
}

#[test]
fn replicas_that_use_more_than_they_declare_are_taken_apart() {
    let mut world = World::settled(&spec(2, &[("a", tenths(1, 1)), ("b", tenths(1, 1)), ("idle", tenths(1, 5))]));
    assert_eq!(world.node_of("a/0"), world.node_of("b/0"));
    assert_eq!(plan(&world, &Forecasts::default()).changes, []);
    let busy = tenths(1, 6).unit.cpu;
    let proposal =
        plan(&world, &Forecasts { usage: [(name("a"), busy), (name("b"), busy)].into(), ..Forecasts::default() });
    assert!(proposal.changes[0].reason.contains("; search found the layout, which saves "), "{proposal:?}");
    accept(&mut world, proposal);
    assert_ne!(world.node_of("a/0"), world.node_of("b/0"));
}
