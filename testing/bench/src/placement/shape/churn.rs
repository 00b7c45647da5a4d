//! Batches of replicas on changing nodes. After each batch a node is lost, the one that was lost before is removed,
//! another is added, and a service is scaled. After every tenth batch a service is removed as well.

use std::collections::{BTreeMap, BTreeSet};

use icefield_placement::Schedulability;

use super::basic;
use super::batches::{Batches, asked};
use crate::placement::fleet::{host, name};
use crate::placement::run::ShapeRun;
use crate::placement::sizes::Sizes;
use crate::placement::timed_engine::TimedEngine;
use crate::random::Random;

/// A service is removed after every so many batches.
const REMOVAL: u32 = 10;

/// Runs the shape. Everything after adding the nodes is timed. With `inspect`, the placement is checked after every
/// batch.
pub(super) fn run(sizes: &Sizes, inspect: bool) -> ShapeRun {
    let mut engine = TimedEngine::new(basic::nodes(sizes));
    engine.solve();
    engine.take_timings();
    let mut churn = Churn { random: Random::new(sizes.seed), oldest: 0, next: sizes.nodes, removed: BTreeSet::new() };
    let mut batches = Batches::new(sizes.split(Sizes::REPLICAS_PER_SERVICE));
    let mut number = 0;
    while batches.ask(&mut engine) {
        engine.solve();
        number += 1;
        churn.nodes(&mut engine);
        churn.services(&mut engine, batches.whole(), number % REMOVAL == 0);
        engine.solve();
        if inspect {
            engine.check(false);
        }
    }
    let timings = engine.take_timings();
    let mut run = ShapeRun::new(&mut engine, timings, timings.total(), timings.placed + timings.moved, false);
    run.more = BTreeMap::from([
        ("batches", u64::from(number)),
        ("moved", timings.moved),
        ("removed", timings.removed),
        ("services_removed", churn.removed.len() as u64),
    ]);
    run
}

struct Churn {
    random: Random,
    /// The number of the oldest node that is not lost.
    oldest: u32,
    /// The number of the next node to add.
    next: u32,
    removed: BTreeSet<u32>,
}

impl Churn {
    /// Removes the node that was lost last time, declares the next one lost, and adds one like it.
    fn nodes(&mut self, engine: &mut TimedEngine) {
        if self.oldest > 0 {
            engine.remove_host(&name("node", self.oldest - 1));
        }
        if let Some(lost) = engine.fleet.hosts.get::<icefield_spec::Name>(&name("node", self.oldest)).cloned() {
            engine.set_host(host(self.next, lost.cpu.millis(), lost.memory.get()));
            engine.set_host(icefield_placement::Host { schedulability: Schedulability::Lost, ..lost });
            self.oldest += 1;
            self.next += 1;
        }
    }

    /// Scales one of the services that have their full size by a tenth up or down, and removes another if `remove` is
    /// true.
    fn services(&mut self, engine: &mut TimedEngine, whole: &[u32], remove: bool) {
        let standing: Vec<(u32, u32)> =
            (0..).zip(whole.iter().copied()).filter(|(number, _)| !self.removed.contains(number)).collect();
        if standing.is_empty() {
            return;
        }
        let (number, replicas) = *self.random.one_of(&standing);
        let tenth = (replicas / 10).max(1);
        let replicas = *self.random.one_of(&[replicas - tenth.min(replicas - 1), replicas + tenth]);
        let (scaled, demand) = asked(number, replicas);
        engine.set_service(&scaled, vec![demand]);
        if remove && standing.len() > 1 {
            let (number, _) = *self.random.one_of(&standing);
            engine.set_service(&name("service", number), Vec::new());
            self.removed.insert(number);
        }
    }
}
