//! A workload of which a tenth of the replicas is unschedulable: half of their services are larger than any node, the
//! others require a label that no node has. They stay pending while the other replicas are placed in batches.

use std::collections::BTreeMap;

use icefield_spec::Condition;

use super::basic;
use super::batches::Batches;
use crate::placement::fleet::{name, service};
use crate::placement::run::ShapeRun;
use crate::placement::sizes::{Sizes, split};
use crate::placement::timed_engine::TimedEngine;

/// Runs the shape. Timing starts once the engine has identified the unschedulable replicas. With `inspect`, the placement is checked after
/// every batch.
pub(super) fn run(sizes: &Sizes, inspect: bool) -> ShapeRun {
    let impossible = sizes.replicas / 10;
    let mut fleet = basic::nodes(sizes);
    let cores = fleet.hosts.values().map(|host| host.cpu.millis()).max().unwrap_or(0);
    for (number, replicas) in (0..).zip(split(impossible, Sizes::REPLICAS_PER_SERVICE / 2, None)) {
        let large = number % 2 == 0;
        let cpu = if large { cores + 5_000 } else { basic::CPU };
        let mut service = service(number, replicas, cpu, basic::MEMORY);
        if !large {
            service.rules.require.insert("disk".into(), Condition::one_of(["none-has-this"]));
        }
        fleet.add_service(name("impossible", number), &service);
    }
    let mut engine = TimedEngine::new(fleet);
    engine.solve();
    engine.take_timings();

    let possible = split(sizes.replicas - impossible, Sizes::REPLICAS_PER_SERVICE, sizes.services);
    let mut batches = Batches::new(possible);
    let mut number = 0;
    while batches.ask(&mut engine) {
        engine.solve();
        if inspect {
            engine.check(false);
        }
        number += 1;
    }
    let timings = engine.take_timings();
    let mut run = ShapeRun::new(&mut engine, timings, timings.total(), timings.placed, false);
    run.impossible = u64::from(impossible);
    run.more = BTreeMap::from([("batches", number), ("impossible", u64::from(impossible))]);
    run
}
