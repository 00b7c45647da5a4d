//! Nodes that are full of replicas of low priority, followed by replicas of high priority that take their place. The
//! sizes are those of scheduler_perf: on a node with four replicas of 900m, one of 3 cores preempts three.

use std::collections::{BTreeMap, HashMap};

use icefield_placement::Demand;
use icefield_spec::{Name, ServiceName};

use crate::placement::fleet::{InitialFleet, host, name, service};
use crate::placement::run::ShapeRun;
use crate::placement::sizes::{Sizes, split};
use crate::placement::timed_engine::TimedEngine;

const LOW_CPU: u64 = 900;
const HIGH_CPU: u64 = 3_000;
/// The CPU of a node that the replicas of low priority leave free.
const SPARE_CPU: u64 = 400;
const MEMORY: u64 = 500 << 20;

/// Runs the shape. A fifth of the replicas has high priority. The others fill the nodes, with more replicas than asked
/// for if that takes more.
pub(super) fn run(sizes: &Sizes) -> ShapeRun {
    let high = (sizes.replicas / 5).max(1);
    let low_each = (sizes.replicas - high).div_ceil(sizes.nodes).max(4);
    let mut fleet = InitialFleet::default();
    for number in 0..sizes.nodes {
        let cpu = u64::from(low_each) * LOW_CPU + SPARE_CPU;
        fleet.add_host(host(number, cpu, u64::from(low_each) * 2 * MEMORY));
    }
    let low = split(low_each.saturating_mul(sizes.nodes), Sizes::REPLICAS_PER_SERVICE, sizes.services);
    for (number, replicas) in (0..).zip(low) {
        fleet.add_service(name("low", number), &service(number, replicas, LOW_CPU, MEMORY));
    }
    let mut engine = TimedEngine::new(fleet);
    engine.solve();
    let before = engine.take_timings();

    for (number, replicas) in (0..).zip(split(high, Sizes::REPLICAS_PER_SERVICE, sizes.services)) {
        let mut service = service(number, replicas, HIGH_CPU, MEMORY);
        service.priority = 10;
        engine.set_service(&name("high", number), vec![Demand::whole(&service)]);
    }
    engine.solve();
    let timings = engine.take_timings();
    let low_unplaced = engine.unplaced().iter().filter(|unplaced| is_low(&unplaced.replica.service)).count() as u64;
    let high_unplaced = engine.unplaced().len() as u64 - low_unplaced;
    let mut run = ShapeRun::new(&mut engine, timings, timings.total(), u64::from(high) - high_unplaced, false);
    // Replicas of low priority may stay unplaced after they were preempted, but only if no node has capacity for them.
    run.impossible = low_unplaced.saturating_sub(low_priority_capacity(&engine));
    let spare = u64::from(sizes.nodes) * SPARE_CPU;
    run.more = BTreeMap::from([
        ("high_priority", u64::from(high)),
        ("low_priority_placed_before", before.placed),
        ("preempted", timings.removed),
        ("preempted_at_least", (u64::from(high) * HIGH_CPU).saturating_sub(spare).div_ceil(LOW_CPU)),
    ]);
    run
}

fn is_low(service: &ServiceName) -> bool {
    service.as_str().starts_with("low")
}

/// Returns the number of replicas of low priority that would still fit. Only the CPU limits them, as there is enough
/// memory.
fn low_priority_capacity(engine: &TimedEngine) -> u64 {
    let mut free: HashMap<&Name, u64> =
        engine.fleet.hosts.values().map(|host| (&host.name, host.cpu.millis())).collect();
    for service in engine.placement().services() {
        let cpu = if is_low(service) { LOW_CPU } else { HIGH_CPU };
        for (_, at) in engine.placement().service(service.as_str()) {
            free.entry(&at.node).and_modify(|free| *free = free.saturating_sub(cpu));
        }
    }
    free.values().map(|free| free / LOW_CPU).sum()
}
