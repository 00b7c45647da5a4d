use std::collections::BTreeMap;

use serde::Serialize;

use super::run::ShapeRun;
use super::shape::Shape;
use super::sizes::Sizes;
use super::violations::Violations;
use crate::machine::Machine;

/// The speed at which a shape is placed. Numbers are those of the median run, unless they are said to be of all runs.
#[derive(Debug, Serialize)]
pub(crate) struct ShapeReport {
    /// The benchmark's name.
    name: &'static str,
    /// The shape's name.
    shape: &'static str,
    /// The timed part, in words.
    measures: &'static str,
    /// The number of nodes at the end.
    nodes: u64,
    /// The number of desired replicas at the end.
    replicas: u64,
    /// The number of their services.
    services: u64,
    seed: u64,
    /// The number of runs.
    runs: usize,
    /// `placed` divided by `seconds`.
    replicas_per_second: f64,
    /// The goal for `replicas_per_second`.
    goal_replicas_per_second: f64,
    /// True if the goal is reached, every run places all replicas that can be placed, all runs end with the same
    /// placement, and there are no violations.
    met: bool,
    /// True if every run ends with the same placement.
    deterministic: bool,
    /// The number of replicas placed while the time was measured. A replica that was placed twice counts twice.
    placed: u64,
    /// The number of desired replicas that are not placed at the end.
    unplaced: u64,
    /// The number of replicas that cannot be placed at all.
    expected_unplaced: u64,
    /// The measured time.
    seconds: f64,
    /// The measured time of every run, in ascending order.
    seconds_of_runs: Vec<f64>,
    /// The time for telling the engine about the fleet and its changes.
    feed_seconds: f64,
    /// The time for deciding.
    solve_seconds: f64,
    /// The CPU time for deciding. It is less than `solve_seconds` if other programs use the machine, and more if
    /// the engine uses several cores.
    solve_cpu_seconds: f64,
    /// The time for telling the engine that its decisions were applied.
    accept_seconds: f64,
    /// The time for checking the final placement.
    check_seconds: f64,
    /// The peak resident memory of the first run. It includes the input and this program's own copy of it.
    peak_memory_bytes: u64,
    /// The violations of hard rules at the end of all runs. Shapes with batches have one more run that is not timed, in
    /// which the placement is checked after every batch.
    violations: u64,
    /// Descriptions of the first violations.
    first_violations: Vec<String>,
    /// Numbers that only this shape has.
    #[serde(flatten)]
    more: BTreeMap<&'static str, u64>,
    /// The machine that ran the benchmark.
    machine: Machine,
}

impl ShapeReport {
    /// Summarises these runs; `None` if there are none. `inspection` is an extra run that was not timed, but checked more often.
    pub(crate) fn new(
        shape: Shape,
        sizes: &Sizes,
        mut runs: Vec<ShapeRun>,
        inspection: Option<&ShapeRun>,
    ) -> Option<Self> {
        runs.sort_by_key(|run| run.took);
        let mut violations = Violations::default();
        runs.iter().chain(inspection).for_each(|run| violations.add(run.violations.clone()));
        let end = runs.first()?.fingerprint;
        let deterministic = runs.iter().chain(inspection).all(|run| run.fingerprint == end);
        let sound = deterministic && runs.iter().chain(inspection).all(ShapeRun::sound);
        // The peak only rises, so the smallest value is that of the first run. Later ones include the memory of the
        // first run's checker.
        let peak_memory_bytes = runs.iter().map(|run| run.timings.peak_memory).min()?;
        let seconds_of_runs: Vec<f64> = runs.iter().map(|run| run.took.as_secs_f64()).collect();
        // With an even number of runs, this is the slower one of the two in the middle.
        let median = runs.swap_remove(runs.len() / 2);
        Some(Self {
            name: "placement",
            shape: shape.name(),
            measures: shape.measures(),
            nodes: median.nodes,
            replicas: median.replicas,
            services: median.services,
            seed: sizes.seed,
            runs: seconds_of_runs.len(),
            replicas_per_second: median.rate(),
            goal_replicas_per_second: shape.goal(),
            met: sound && median.rate() >= shape.goal(),
            deterministic,
            placed: median.placed,
            unplaced: median.unplaced,
            expected_unplaced: median.impossible,
            seconds: median.took.as_secs_f64(),
            seconds_of_runs,
            feed_seconds: median.timings.feed.as_secs_f64(),
            solve_seconds: median.timings.solve.as_secs_f64(),
            solve_cpu_seconds: median.timings.solve_cpu.as_secs_f64(),
            accept_seconds: median.timings.accept.as_secs_f64(),
            check_seconds: median.checking.as_secs_f64(),
            peak_memory_bytes,
            violations: violations.count,
            first_violations: violations.first,
            more: median.more,
            machine: Machine::this(),
        })
    }
}
