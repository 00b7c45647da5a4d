//! Services with one replica on each node. There are as many services as the number of replicas requires.

use super::basic;
use crate::placement::fleet::{name, service};
use crate::placement::run::ShapeRun;
use crate::placement::sizes::Sizes;
use crate::placement::timed_engine::TimedEngine;

/// Runs the shape. Everything after adding the nodes is timed.
pub(super) fn run(sizes: &Sizes) -> ShapeRun {
    let services = sizes.services.unwrap_or_else(|| sizes.replicas.div_ceil(sizes.nodes));
    let sizes = Sizes { replicas: services.saturating_mul(sizes.nodes), ..*sizes };
    let mut engine = TimedEngine::new(basic::nodes(&sizes));
    engine.solve();
    engine.take_timings();
    for number in 0..services {
        let mut service = service(number, 0, basic::CPU, basic::MEMORY);
        service.daemon = true;
        engine.set_daemon(&name("daemon", number), &service);
    }
    engine.solve();
    let timings = engine.take_timings();
    ShapeRun::new(&mut engine, timings, timings.feed + timings.solve, timings.placed, true)
}
