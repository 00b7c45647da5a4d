use std::time::{Duration, Instant};

use icefield_placement::{Demand, Schedulability};
use icefield_spec::{Name, ReplicaIndex, ServiceName};
use serde::Serialize;

use super::mix;
use super::sizes::Sizes;
use super::timed_engine::{TimedEngine, Timings};
use super::violations::Violations;
use crate::machine::Machine;
use crate::random::Random;
use crate::statistics::TimeStatistics;

const GOAL: Duration = Duration::from_secs(10);
const GOAL_MEMORY: u64 = 2 << 30;
const GOAL_LOST: Duration = Duration::from_millis(20);
const GOAL_SCALED: Duration = Duration::from_millis(5);
/// The number of replicas by which a service is scaled.
const STEP: u32 = 100;
/// One in this many lost nodes is followed by a check, because a check takes longer than the change itself.
const CHECKED: u32 = 20;

/// The results for a large fleet: initial placement, and then small changes.
#[derive(Debug, Serialize)]
pub(crate) struct Large {
    /// The benchmark's name.
    name: &'static str,
    /// The kind of fleet.
    shape: &'static str,
    /// The measured times, in words.
    measures: &'static str,
    nodes: usize,
    replicas: u64,
    services: usize,
    seed: u64,
    /// The number of times that everything was placed from scratch.
    runs: usize,
    /// `placed` divided by `seconds`.
    replicas_per_second: f64,
    /// The number of replicas that were placed from scratch.
    placed: u64,
    /// The number of replicas that were not placed.
    unplaced: usize,
    /// The time for deciding on all placements, in the median run.
    seconds: f64,
    goal_seconds: f64,
    /// The CPU time for the same. It is less than `seconds` if other programs use the machine, and more if the
    /// engine uses several cores.
    cpu_seconds: f64,
    /// The same time of every run, in ascending order.
    seconds_of_runs: Vec<f64>,
    /// The time for giving the engine all its input.
    feed_seconds: f64,
    /// The time for telling the engine that its decision was applied.
    accept_seconds: f64,
    /// The time for checking the placement.
    check_seconds: f64,
    /// The peak resident memory until everything was placed for the first time. It includes the input and this
    /// program's own copy of it.
    peak_memory_bytes: u64,
    goal_memory_bytes: u64,
    /// The time from reporting a lost node to the engine until it has decided on new places for the replicas.
    node_lost: TimeStatistics,
    /// The number of replicas that had to be placed again for all lost nodes together.
    node_lost_replicas: u64,
    /// The time for telling the engine that this was applied.
    node_lost_accept_p99_ms: f64,
    /// The time from telling the engine that a service has 100 replicas more or less until it has decided on the
    /// changes.
    service_scaled: TimeStatistics,
    /// The time for telling the engine that this was applied.
    service_scaled_accept_p99_ms: f64,
    /// The violations of hard rules: after everything was placed, after every twentieth lost node, and after all
    /// changes.
    violations: u64,
    /// Descriptions of the first violations.
    first_violations: Vec<String>,
    /// True if every goal is met, everything is placed, and there are no violations.
    met: bool,
    /// The machine that ran the benchmark.
    machine: Machine,
}

impl Large {
    /// Places everything `runs` times, then makes `changes` changes of each kind to the last placement. Returns `None`
    /// if `runs` is 0.
    pub(crate) fn measure(sizes: &Sizes, runs: u32, changes: u32) -> Option<Self> {
        let mut all_timings: Vec<Timings> = Vec::new();
        let mut violations = Violations::default();
        let mut last: Option<TimedEngine> = None;
        let mut unplaced = 0;
        let mut checking = Duration::ZERO;
        for _ in 0..runs {
            // The previous run is dropped first, since two at once would take twice the memory.
            if let Some(before) = last.take() {
                violations.add(before.violations().clone());
            }
            let mut engine = TimedEngine::new(mix::fleet(sizes));
            engine.solve();
            all_timings.push(engine.take_timings());
            let began = Instant::now();
            engine.check(true);
            checking = began.elapsed();
            unplaced = engine.unplaced().len();
            last = Some(engine);
        }
        let mut engine = last?;
        let mut random = Random::new(sizes.seed);
        let lost = lose_nodes(&mut engine, &mut random, changes);
        let scaled = scale_services(&mut engine, &mut random, changes);
        engine.check(false);
        violations.add(engine.violations().clone());

        let peak_memory_bytes = all_timings.first()?.peak_memory;
        all_timings.sort_by_key(|timings| timings.solve);
        let cold = all_timings.get(all_timings.len() / 2)?;
        let node_lost = lost.compared_with(GOAL_LOST);
        let service_scaled = scaled.compared_with(GOAL_SCALED);
        let within = cold.solve <= GOAL && peak_memory_bytes <= GOAL_MEMORY && node_lost.met && service_scaled.met;
        Some(Self {
            name: "placement",
            shape: "mix",
            measures: "placing all replicas at once; then one node lost at a time; then one service scaled at a time",
            nodes: engine.fleet.hosts.len(),
            replicas: sizes.replicas.into(),
            services: engine.fleet.services.len(),
            seed: sizes.seed,
            runs: all_timings.len(),
            replicas_per_second: cold.placed as f64 / cold.solve.as_secs_f64(),
            placed: cold.placed,
            unplaced,
            seconds: cold.solve.as_secs_f64(),
            goal_seconds: GOAL.as_secs_f64(),
            cpu_seconds: cold.solve_cpu.as_secs_f64(),
            seconds_of_runs: all_timings.iter().map(|timings| timings.solve.as_secs_f64()).collect(),
            feed_seconds: cold.feed.as_secs_f64(),
            accept_seconds: cold.accept.as_secs_f64(),
            check_seconds: checking.as_secs_f64(),
            peak_memory_bytes,
            goal_memory_bytes: GOAL_MEMORY,
            node_lost,
            node_lost_replicas: lost.replicas(),
            node_lost_accept_p99_ms: lost.accept().p99_ms,
            service_scaled,
            service_scaled_accept_p99_ms: scaled.accept().p99_ms,
            met: within && unplaced == 0 && violations.count == 0,
            violations: violations.count,
            first_violations: violations.first,
            machine: Machine::this(),
        })
    }
}

/// The measurements of all changes of one kind.
#[derive(Default)]
struct Changes(Vec<Timings>);

impl Changes {
    fn compared_with(&self, goal: Duration) -> TimeStatistics {
        TimeStatistics::new(goal, self.0.iter().map(|timings| timings.feed + timings.solve).collect())
    }

    fn accept(&self) -> TimeStatistics {
        TimeStatistics::new(Duration::MAX, self.0.iter().map(|timings| timings.accept).collect())
    }

    fn replicas(&self) -> u64 {
        self.0.iter().map(|timings| timings.placed + timings.moved).sum()
    }
}

/// Loses `count` nodes one after the other. Each is back before the next is lost.
fn lose_nodes(engine: &mut TimedEngine, random: &mut Random, count: u32) -> Changes {
    let names: Vec<Name> = engine.fleet.hosts.keys().cloned().collect();
    let mut changes = Changes::default();
    for number in 0..count {
        let Some(host) = engine.fleet.hosts.get(random.one_of(&names)).cloned() else { continue };
        let mut lost = host.clone();
        lost.schedulability = Schedulability::Lost;
        engine.set_host(lost);
        engine.solve();
        changes.0.push(engine.take_timings());
        if number % CHECKED == 0 {
            engine.check(false);
        }
        engine.set_host(host);
        engine.solve();
        engine.take_timings();
    }
    changes
}

/// Scales services up and down again, `count` times in all.
fn scale_services(engine: &mut TimedEngine, random: &mut Random, count: u32) -> Changes {
    let names: Vec<ServiceName> = engine.fleet.services.keys().cloned().collect();
    let mut changes = Changes::default();
    for _ in 0..count.div_ceil(2) {
        let name = random.one_of(&names);
        let Some(before) = engine.fleet.services.get(name).cloned() else { continue };
        let more = |demand: &Demand| {
            let end = demand.indexes.last().map_or(0, |last| last.get() + 1) + STEP;
            Demand { indexes: ReplicaIndex::first(end).collect(), ..demand.clone() }
        };
        for demands in [before.iter().map(more).collect(), before] {
            engine.set_service(name, demands);
            engine.solve();
            changes.0.push(engine.take_timings());
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_run_reports_all_fields() {
        let sizes = Sizes { nodes: 60, replicas: 900, services: None, seed: 3 };
        let large = Large::measure(&sizes, 2, 4).unwrap();
        let value = serde_json::to_value(&large).unwrap();
        for field in ["replicas_per_second", "placed", "seconds", "peak_memory_bytes", "violations", "nodes"] {
            assert!(value[field].is_number(), "{field} of {value}");
        }
        assert_eq!((large.placed, large.unplaced, large.runs), (900, 0, 2), "{value}");
        assert_eq!((&value["node_lost"]["runs"], &value["service_scaled"]["runs"]), (&4.into(), &4.into()));
        assert!(large.node_lost_replicas > 0);
        assert!(Large::measure(&sizes, 0, 4).is_none());
    }
}
