//! The maximum cut of graphs of the G-set (Helmberg and Rendl 2000), the usual test of Ising solvers.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_ising::{Coupling, Dynamics, Ising, Sampler, SimulatedBifurcation, SpinAnnealing};
use icefield_optimizer::Random;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use crate::Failure;
use crate::machine::Machine;

/// The maximum number of vertices. The largest graph of the G-set has 20,000.
const MAX_VERTICES: u32 = 1_000_000;

/// A graph's best known cut, and the time to reach it in.
#[derive(Debug, Clone, Copy)]
struct CutGoal {
    graph: &'static str,
    cut: i64,
    limit: Duration,
    /// The number of time steps in one descent of bifurcation.
    steps: u32,
}

const GOALS: [CutGoal; 2] = [
    CutGoal { graph: "G43", cut: 6660, limit: Duration::from_secs(1), steps: 2_000 },
    CutGoal { graph: "G22", cut: 13_359, limit: Duration::from_secs(30), steps: 10_000 },
];

/// The cuts that each solver finds in each graph.
#[derive(Debug, Serialize)]
pub(crate) struct CutsReport {
    name: &'static str,
    graphs: Vec<GraphCuts>,
    /// The machine that ran the benchmark.
    machine: Machine,
}

/// The results for one graph.
#[derive(Debug, Serialize)]
struct GraphCuts {
    graph: &'static str,
    vertices: usize,
    edges: usize,
    best_known_cut: i64,
    /// The CPU time that a run may take.
    limit_seconds: f64,
    /// The number of runs of each solver.
    runs: u32,
    solvers: Vec<SolverCuts>,
    /// True if a solver reaches the best known cut in at least half of its runs.
    met: bool,
}

/// The results of one solver's runs. Of two values in the middle, a median is the better one.
#[derive(Debug, Serialize)]
struct SolverCuts {
    solver: &'static str,
    /// The number of runs that reached the best known cut in time.
    reached: usize,
    /// The median CPU time to the best known cut; `None` if fewer than half of the runs reached it.
    median_seconds: Option<f64>,
    best_cut: i64,
    median_cut: i64,
}

/// The result of one run.
#[derive(Debug, Clone, Copy)]
struct CutRun {
    cut: i64,
    /// The CPU time to the best known cut; `None` if it was not reached.
    time: Option<Duration>,
}

/// A graph with integer weights.
#[derive(Debug)]
struct CutGraph {
    /// The two vertices, counted from 0, and the weight of each edge.
    edges: Vec<([u32; 2], i32)>,
    /// The model whose lowest energy is the maximum cut.
    model: Ising,
}

/// Runs each solver `runs` times on each file, alternately and on one thread. A file's name says which graph it is.
pub(crate) fn measure_cuts(files: &[PathBuf], runs: u32) -> Result<CutsReport, Failure> {
    if runs == 0 {
        return Err("the number of runs is 0; give at least 1".into());
    }
    // All files are read first, so that an error does not show only after minutes.
    let graphs = files.iter().map(|file| read(file).map_err(|error| format!("{}: {error}", file.display()).into()));
    let graphs: Vec<(CutGoal, CutGraph)> = graphs.collect::<Result<_, Failure>>()?;
    let graphs = graphs.iter().map(|(goal, graph)| compare(graph, goal, runs)).collect();
    Ok(CutsReport { name: "cuts", graphs, machine: Machine::this() })
}

fn read(file: &Path) -> Result<(CutGoal, CutGraph), Failure> {
    let goal = GOALS.into_iter().find(|goal| file.file_stem().is_some_and(|stem| stem == goal.graph));
    let goal = goal.ok_or("the best cut of this graph is not known here; give a file named G43 or G22")?;
    Ok((goal, CutGraph::parse(&fs::read_to_string(file)?)?))
}

/// Returns the solvers, with settings that were tuned on these two graphs, with another seed than those of the benchmark.
fn samplers(steps: u32) -> [(&'static str, Box<dyn Sampler>); 3] {
    let discrete =
        SimulatedBifurcation { dynamics: Dynamics::Discrete, steps, time_step: 0.8, strength: 0.7, heating: 0.0 };
    let ballistic =
        SimulatedBifurcation { dynamics: Dynamics::Ballistic, steps, time_step: 0.7, strength: 0.9, heating: 0.5 };
    [
        // Long descents mostly end one short of G22's best cut, so many short ones reach it sooner.
        ("annealing", Box::new(SpinAnnealing { sweeps: 1_500, hot: 0.6, cold: 0.05 })),
        ("discrete bifurcation", Box::new(discrete)),
        ("heated ballistic bifurcation", Box::new(ballistic)),
    ]
}

fn compare(graph: &CutGraph, goal: &CutGoal, runs: u32) -> GraphCuts {
    let mut samplers = samplers(goal.steps).map(|(name, sampler)| (name, sampler, Vec::new()));
    for seed in 1..=runs {
        for (_, sampler, results) in &mut samplers {
            results.push(run(sampler.as_mut(), graph, goal, seed.into()));
        }
    }
    let solvers: Vec<SolverCuts> = samplers.iter().map(|(name, _, results)| summarise(name, results)).collect();
    GraphCuts {
        graph: goal.graph,
        vertices: graph.model.spins(),
        edges: graph.edges.len(),
        best_known_cut: goal.cut,
        limit_seconds: goal.limit.as_secs_f64(),
        runs,
        met: solvers.iter().any(|solver| solver.median_seconds.is_some()),
        solvers,
    }
}

/// Restarts the sampler until it reaches the goal or the time is over. A descent that ends too late does not count.
fn run(sampler: &mut dyn Sampler, graph: &CutGraph, goal: &CutGoal, seed: u64) -> CutRun {
    let began = thread_time();
    let mut random = Random::new(seed);
    let mut cut = 0;
    loop {
        // Reading this clock is a system call, which would slow down the sweeps. A descent is short enough to wait for.
        let settings = sampler.sample(&graph.model, &mut random, &|| false);
        let time = thread_time() - began;
        if time > goal.limit {
            return CutRun { cut, time: None };
        }
        cut = settings.iter().map(|sides| graph.cut(sides)).fold(cut, i64::max);
        if cut >= goal.cut {
            return CutRun { cut, time: Some(time) };
        }
    }
}

/// Summarises at least one run.
fn summarise(solver: &'static str, runs: &[CutRun]) -> SolverCuts {
    let middle = (runs.len() - 1) / 2;
    let mut times: Vec<Duration> = runs.iter().filter_map(|run| run.time).collect();
    times.sort();
    let mut cuts: Vec<i64> = runs.iter().map(|run| run.cut).collect();
    cuts.sort_by(|a, b| b.cmp(a));
    let median_seconds = times.get(middle).map(Duration::as_secs_f64);
    SolverCuts { solver, reached: times.len(), median_seconds, best_cut: cuts[0], median_cut: cuts[middle] }
}

/// Returns the CPU time of this thread, which other work on the machine hardly changes.
fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

impl CutGraph {
    /// Reads the G-set's format: the numbers of vertices and edges, then a line for each edge with its vertices, counted
    /// from 1, and its weight.
    fn parse(text: &str) -> Result<Self, Failure> {
        let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
        let header = lines.next().and_then(|(_, line)| numbers(line));
        let [vertices, count] = header.ok_or("the first line must have the numbers of vertices and of edges")?;
        let vertices = u32::try_from(vertices).ok().filter(|vertices| *vertices <= MAX_VERTICES);
        let vertices = vertices.ok_or(format!("the number of vertices must be from 0 to {MAX_VERTICES}"))?;
        let vertex = |number: i32| u32::try_from(number).ok()?.checked_sub(1).filter(|vertex| *vertex < vertices);
        let mut edges = Vec::new();
        for (number, line) in lines {
            let edge = numbers(line).and_then(|[a, b, weight]| Some(([vertex(a)?, vertex(b)?], weight)));
            let wrong = || format!("line {number} must have two vertices from 1 to {vertices} and a whole weight");
            edges.push(edge.ok_or_else(wrong)?);
        }
        if usize::try_from(count) != Ok(edges.len()) {
            return Err(format!("the first line announces {count} edges, but {} follow", edges.len()).into());
        }
        let couplings: Vec<_> =
            edges.iter().map(|&(spins, weight)| Coupling { spins, weight: weight as f32 }).collect();
        Ok(Self { model: Ising::new(vec![0.0; vertices as usize], &couplings)?, edges })
    }

    /// Returns the weight of the edges between the two sides. It is counted from the file's edges, not from the model.
    fn cut(&self, sides: &[bool]) -> i64 {
        let crossing = self.edges.iter().filter(|([a, b], _)| sides[*a as usize] != sides[*b as usize]);
        crossing.map(|(_, weight)| i64::from(*weight)).sum()
    }
}

/// Reads a line of exactly `N` integers.
fn numbers<const N: usize>(line: &str) -> Option<[i32; N]> {
    let numbers: Vec<i32> = line.split_whitespace().map(|word| word.parse().ok()).collect::<Option<_>>()?;
    numbers.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A ring of five vertices. One of its edges cannot be cut, at best a light one.
    const RING: &str = "5 5 \n1 2 1\n2 3 1\n3 4 1\n4 5 1\n5 1 3\n";

    #[test]
    fn the_goal_is_met_only_if_the_cut_is_reached() {
        let graph = CutGraph::parse(RING).unwrap();
        let goal = CutGoal { graph: "ring", cut: 6, limit: Duration::from_millis(50), steps: 50 };
        let reachable = compare(&graph, &goal, 2);
        assert!(reachable.met && reachable.solvers.iter().all(|solver| solver.reached == 2), "{reachable:?}");
        let beyond = compare(&graph, &CutGoal { cut: 7, ..goal }, 1);
        assert!(!beyond.met && beyond.solvers.iter().all(|solver| solver.best_cut == 6), "{beyond:?}");
    }

    #[test]
    fn a_median_time_needs_half_of_the_runs() {
        let hit = |seconds| CutRun { cut: 9, time: Some(Duration::from_secs(seconds)) };
        let miss = CutRun { cut: 8, time: None };
        assert_eq!(summarise("", &[hit(3), miss, hit(1), miss]).median_seconds, Some(3.0));
        let fewer = summarise("", &[miss, hit(1), miss]);
        assert_eq!((fewer.median_seconds, fewer.best_cut, fewer.median_cut), (None, 9, 8));
    }

    #[test]
    fn reports_errors_in_a_graph_file() {
        let error = |text| CutGraph::parse(text).unwrap_err().to_string();
        assert_eq!(error("2 1\n1 3 1\n"), "line 2 must have two vertices from 1 to 2 and a whole weight");
        assert_eq!(error("2 2\n1 2 1\n"), "the first line announces 2 edges, but 1 follow");
        assert_eq!(error("2000000000 0\n"), "the number of vertices must be from 0 to 1000000");
    }
}
