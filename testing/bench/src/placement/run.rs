use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use icefield_placement::Schedulability;

use super::timed_engine::{TimedEngine, Timings};
use super::violations::Violations;

/// The results of running a shape once.
#[derive(Debug)]
pub(crate) struct ShapeRun {
    /// The number of nodes that are not lost at the end. `replicas` and `services` count what is desired then.
    pub(crate) nodes: u64,
    pub(crate) replicas: u64,
    pub(crate) services: u64,
    /// The number of replicas that were placed while the time was measured.
    pub(crate) placed: u64,
    /// The number of desired replicas that are not placed at the end.
    pub(crate) unplaced: u64,
    /// The number of unschedulable replicas, which are expected to stay unplaced.
    pub(crate) impossible: u64,
    /// The measured time.
    pub(crate) took: Duration,
    pub(crate) timings: Timings,
    pub(crate) violations: Violations,
    pub(crate) checking: Duration,
    /// A hash of the placement at the end.
    pub(crate) fingerprint: u64,
    /// Numbers that only this shape has.
    pub(crate) more: BTreeMap<&'static str, u64>,
}

impl ShapeRun {
    /// Ends a run in which `placed` replicas took the time `took`, and checks its placement. `cold` is true if
    /// everything was placed in one go.
    pub(crate) fn new(engine: &mut TimedEngine, timings: Timings, took: Duration, placed: u64, cold: bool) -> Self {
        let began = Instant::now();
        engine.check(cold);
        let checking = began.elapsed();
        Self {
            nodes: engine.fleet.hosts.values().filter(|host| host.schedulability != Schedulability::Lost).count()
                as u64,
            replicas: engine.fleet.wanted(),
            services: engine.fleet.services.len() as u64,
            placed,
            unplaced: engine.unplaced().len() as u64,
            impossible: 0,
            took,
            timings,
            violations: engine.violations().clone(),
            checking,
            fingerprint: engine.fingerprint(),
            more: BTreeMap::new(),
        }
    }

    /// Returns the number of replicas placed per second.
    pub(crate) fn rate(&self) -> f64 {
        self.placed as f64 / self.took.as_secs_f64()
    }

    /// True if every replica that can be placed is placed, and no rule is broken.
    pub(crate) fn sound(&self) -> bool {
        self.unplaced <= self.impossible && self.violations.count == 0
    }
}
