//! All placement solvers and their random controls on the same generated problems, judged by the independent checker.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use icefield_ising::{Bifurcation, Control};
use icefield_optimizer::{
    Annealing, Effort, Even, Kind, Label, Moves, Node, Problem, Random, Replica, Resource, Service, Solver, Traffic,
    evaluate,
};
use icefield_quantum::Qaoa;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use crate::Failure;
use crate::machine::Machine;

/// The numbers of replicas and of nodes. One qubit for each pair of the first is about the most that fits in 16 GiB.
const SIZES: [(usize, usize); 3] = [(7, 4), (100, 4), (400, 16)];
/// The part of the capacity that the replicas need, in percent.
const LOAD: i64 = 90;
/// The unit of the costs: traffic of 1 MiB/s between nodes. Every number of replicas of a service divides it.
const UNIT: i64 = 60;
/// The labels of a problem.
const BY_NODE: u32 = 0;
const BY_ZONE: u32 = 1;

/// Each solver, and the control that belongs to it.
const SOLVERS: [(&dyn Solver, Option<Control>); 3] =
    [(&Annealing, None), (&Bifurcation, Some(Bifurcation::CONTROL)), (&Qaoa, Some(Qaoa::CONTROL))];

/// The costs that each solver reaches on each problem.
#[derive(Debug, Serialize)]
pub(crate) struct LayoutsReport {
    name: &'static str,
    /// The CPU time of each solver for each problem, on one thread.
    seconds: f64,
    problems: Vec<ProblemLayouts>,
    /// The machine that ran the benchmark.
    machine: Machine,
}

/// The results for one problem. A cost counts the traffic between nodes, unevenness over zones, fill and moves.
#[derive(Debug, Serialize)]
struct ProblemLayouts {
    replicas: usize,
    nodes: usize,
    seed: u64,
    /// The cost of the random valid layout that every solver starts from.
    start_cost: i64,
    /// The lowest cost that any solver found.
    best_cost: i64,
    solvers: Vec<SolverLayout>,
}

/// The result of one solver.
#[derive(Debug, Serialize)]
struct SolverLayout {
    solver: &'static str,
    /// The limit of the run: `time`, or `rounds` for a control that makes as many rounds as its solver did.
    limit: &'static str,
    cost: i64,
    percent_above_best: f64,
    percent_below_start: f64,
    steps: u64,
}

/// A generated problem and its first layout.
struct LayoutCase {
    problem: Problem,
    start: Vec<Option<u32>>,
    /// The cost of all traffic. The problem counts local traffic as a gain; adding this makes its costs positive.
    traffic: i64,
}

/// Gives each solver `seconds` of CPU time for each of `seeds` problems of each size.
pub(crate) fn measure_layouts(seconds: f64, seeds: u32) -> Result<LayoutsReport, Failure> {
    let limit = Duration::try_from_secs_f64(seconds).ok().filter(|limit| !limit.is_zero());
    let limit = limit.ok_or(format!("the time is {seconds} seconds; give a number above 0"))?;
    let cases = SIZES.into_iter().flat_map(|size| (1..=seeds).map(move |seed| (size, u64::from(seed))));
    let problems = cases.map(|(size, seed)| compare(size, seed, limit)).collect::<Result<_, _>>()?;
    Ok(LayoutsReport { name: "layouts", seconds, problems, machine: Machine::this() })
}

fn compare((replicas, nodes): (usize, usize), seed: u64, limit: Duration) -> Result<ProblemLayouts, Failure> {
    let case = generate(replicas, nodes, seed);
    let start_cost = case.judge("the start", &case.start)?;
    let mut runs = Vec::new();
    for (solver, control) in SOLVERS {
        let (cost, steps) = case.solve_in(solver, seed, limit)?;
        runs.push((solver.name(), "time", (cost, steps)));
        if let Some(control) = control {
            runs.push((control.name(), "time", case.solve_in(&control, seed, limit)?));
            let effort = Effort { seed, threads: 1, steps: Some(steps), stop: &|| false, spent: None };
            runs.push((control.name(), "rounds", case.solve(&control, &effort)?));
        }
    }
    let best_cost = runs.iter().map(|(_, _, (cost, _))| *cost).fold(start_cost, i64::min);
    let percent = |part: i64, whole: i64| 100.0 * part as f64 / whole as f64;
    let solvers = runs.into_iter().map(|(solver, limit, (cost, steps))| SolverLayout {
        solver,
        limit,
        cost,
        percent_above_best: percent(cost - best_cost, best_cost),
        percent_below_start: percent(start_cost - cost, start_cost),
        steps,
    });
    Ok(ProblemLayouts { replicas, nodes, seed, start_cost, best_cost, solvers: solvers.collect() })
}

impl LayoutCase {
    /// Runs a solver on this thread for some CPU time. Returns the cost and the number of steps.
    fn solve_in(&self, solver: &dyn Solver, seed: u64, limit: Duration) -> Result<(i64, u64), Failure> {
        let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let began = now();
        let wall = Instant::now();
        let spent = || (now() - began).as_secs_f64() / limit.as_secs_f64();
        // The thread's clock needs a system call, which would slow down the solvers that ask most often. The wall clock
        // needs none, and is never behind it.
        let next_check = AtomicU64::new(0);
        let stop = || {
            let passed = wall.elapsed().as_millis() as u64;
            if passed < next_check.load(Ordering::Relaxed) {
                return false;
            }
            let left = limit.saturating_sub(now() - began);
            next_check.store(passed + left.as_millis() as u64, Ordering::Relaxed);
            left.is_zero()
        };
        self.solve(solver, &Effort { seed, threads: 1, steps: None, stop: &stop, spent: Some(&spent) })
    }

    fn solve(&self, solver: &dyn Solver, effort: &Effort<'_>) -> Result<(i64, u64), Failure> {
        let found = solver.improve(&self.problem, &self.start, effort, &mut |_| ())?;
        Ok((self.judge(solver.name(), &found.assignment)?, found.steps))
    }

    /// Returns the checker's cost of a layout, which must be valid and complete.
    fn judge(&self, author: &str, layout: &[Option<u32>]) -> Result<i64, Failure> {
        let (cost, violations) = evaluate(&self.problem, layout)?;
        if cost.unplaced > 0 || !violations.is_empty() {
            return Err(format!("{author} leaves {} replicas unplaced and breaks {violations:?}", cost.unplaced).into());
        }
        Ok(cost.amount + self.traffic)
    }
}

/// Generates services of 1 to 5 replicas, each of which calls two of the eight before it, on equal nodes in two zones.
fn generate(replicas: usize, nodes: usize, seed: u64) -> LayoutCase {
    let mut random = Random::new(seed);
    let resource = Resource { transient: false, load_weight: 0, fills: true };
    let label = |domains: u32| Label { domain_of: (0..nodes as u32).map(|node| node % domains).collect(), domains };
    let mut problem = Problem {
        resources: vec![resource; 2],
        labels: vec![label(nodes as u32), label(2)],
        moves: Moves { replica: UNIT / 10, ..Moves::default() },
        fill_scale: 10 * UNIT,
        ..Problem::default()
    };
    let mut sizes: Vec<i64> = Vec::new();
    let mut traffic = 0;
    while problem.replicas.len() < replicas {
        let service = sizes.len();
        let size = (1 + random.below(5.min(replicas / 3))).min(replicas - problem.replicas.len());
        let mut rules = Service { even: vec![Even { label: BY_ZONE, step: 2 * UNIT }], ..Service::default() };
        for _ in 0..service.min(2) {
            let callee = service - 1 - random.below(service.min(8));
            let cost = UNIT * (5 + random.below(46) as i64);
            let own = cost / size as i64;
            let theirs = cost / sizes[callee];
            rules.traffic.push(Traffic { service: callee as u32, label: BY_NODE, own, theirs });
            traffic += cost;
        }
        let need = [(); 2].map(|()| 250 * (1 + random.below(8) as i64)).into();
        problem.kinds.push(Kind { service: service as u32, need, fill: 1, move_cost: 1, ..Kind::default() });
        problem.services.push(rules);
        problem.replicas.extend(vec![Replica { kind: service as u32, start: None, movable: true }; size]);
        sizes.push(size as i64);
    }
    let start = scatter(&mut problem, nodes, &mut random);
    LayoutCase { problem, start, traffic }
}

/// Adds the nodes and returns a random valid layout. The replicas fill [`LOAD`] percent of the capacity, unless there
/// are so few that a node must be larger to hold its part.
fn scatter(problem: &mut Problem, nodes: usize, random: &mut Random) -> Vec<Option<u32>> {
    let mut used = vec![[0; 2]; nodes];
    let mut waiting: Vec<usize> = (0..problem.replicas.len()).collect();
    while !waiting.is_empty() {
        let replica = &mut problem.replicas[waiting.swap_remove(random.below(waiting.len()))];
        let need = &problem.kinds[replica.kind as usize].need;
        let with = |node: usize| [used[node][0] + need[0], used[node][1] + need[1]];
        let emptiest = (0..nodes).min_by_key(|node| with(*node).into_iter().max()).unwrap_or(0);
        used[emptiest] = with(emptiest);
        replica.start = Some(emptiest as u32);
    }
    let capacity = [0, 1].map(|resource| {
        let amounts = || used.iter().map(|used| used[resource]);
        amounts().fold(amounts().sum::<i64>() * 100 / (LOAD * nodes as i64), i64::max)
    });
    problem.nodes = vec![Node { capacity: capacity.into(), soft_capacity: capacity.into(), size: 1_000_000 }; nodes];
    problem.replicas.iter().map(|replica| replica.start).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_large_problem_starts_valid_and_nine_tenths_full() {
        let case = generate(400, 16, 1);
        assert!(case.judge("the start", &case.start).unwrap() > 0);
        let Problem { replicas, kinds, nodes, .. } = &case.problem;
        let needed: i64 = replicas.iter().map(|replica| kinds[replica.kind as usize].need[0]).sum();
        assert_eq!(needed * 100 / (16 * nodes[0].capacity[0]), LOAD);
        assert!(case.judge("one node", &[Some(0); 400]).is_err());
    }

    #[test]
    fn every_solver_and_control_gets_a_row() {
        let found = compare((100, 4), 1, Duration::from_millis(30)).unwrap();
        assert_eq!(found.solvers.len(), 7);
        assert!(found.best_cost < found.start_cost);
        assert!(found.solvers.iter().any(|row| row.percent_above_best == 0.0));
    }
}
