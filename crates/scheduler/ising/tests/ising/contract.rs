//! The contract of samplers and solvers. A crate with a solver of its own includes this file, and lists the solvers to test
//! in `solvers::SOLVERS`.

use std::sync::atomic::{AtomicU32, Ordering};

use icefield_ising::{Coupling, Ising, Sampler, Spins};
use icefield_optimizer::{
    Cost, Effort, Gain, Improved, Kind, Label, Node, Problem, Random, Replica, Resource, Rule, Service, Solver,
    evaluate,
};

use crate::sample::{Draw, problem};
use crate::solvers::SOLVERS;

pub(crate) fn settings(spins: usize) -> impl Iterator<Item = Spins> {
    (0..1 << spins).map(move |bits| (0..spins).map(|spin| bits >> spin & 1 == 1).collect())
}

/// Returns a model with random fields and couplings of up to `unit`.
pub(crate) fn glass(spins: u32, seed: u64, unit: f32) -> Ising {
    let mut random = Random::new(seed);
    let mut weight = || unit * (2.0 * random.fraction() as f32 - 1.0);
    let pairs = (0..spins).flat_map(|a| (0..a).map(move |b| [a, b]));
    let couplings: Vec<Coupling> = pairs.map(|spins| Coupling { spins, weight: weight() }).collect();
    Ising::new((0..spins).map(|_| weight()).collect(), &couplings).unwrap()
}

pub(crate) fn lowest(model: &Ising, settings: impl IntoIterator<Item = Spins>) -> f64 {
    settings.into_iter().map(|setting| model.energy(&setting)).fold(f64::INFINITY, f64::min)
}

/// Checks that a sampler stops when told, and accepts an empty model.
pub(crate) fn check_sampler(sampler: &mut dyn Sampler) {
    assert!(sampler.sample(&glass(4, 1, 1.0), &mut Random::new(1), &|| true).is_empty());
    assert!(sampler.sample(&glass(0, 1, 1.0), &mut Random::new(1), &|| false).iter().all(Vec::is_empty));
}

pub(crate) fn solve(
    solver: &dyn Solver,
    problem: &Problem,
    start: &[Option<u32>],
    threads: usize,
    steps: u64,
) -> Improved {
    let effort = Effort { seed: 1, threads, steps: Some(steps), stop: &|| false, spent: None };
    solver.improve(problem, start, &effort, &mut |_| ()).unwrap()
}

/// Returns by how much capacities are exceeded and other rules are violated, and the cost.
pub(crate) fn verdict(problem: &Problem, layout: &[Option<u32>]) -> (i64, i64, Cost) {
    let (cost, violations) = evaluate(problem, layout).unwrap();
    let sum = |capacity: bool| {
        let of_rule = violations.iter().filter(|found| matches!(found.rule, Rule::Capacity { .. }) == capacity);
        of_rule.map(|found| found.by).sum()
    };
    (sum(true), sum(false), cost)
}

pub(crate) fn check_contract(solver: &dyn Solver, draw: &mut Draw, steps: u64) {
    let problem = problem(draw);
    let start: Vec<Option<u32>> = problem.replicas.iter().map(|_| draw.place(&problem)).collect();
    let threads = 1 + draw.below(2);
    let found = solve(solver, &problem, &start, threads, steps);
    let (excess, broken, cost) = verdict(&problem, &start);
    let (excess_after, broken_after, cost_after) = verdict(&problem, &found.assignment);
    assert_eq!(found.cost, cost_after);
    assert!(excess_after <= excess && broken_after <= broken && cost_after <= cost);
    for (replica, (from, to)) in problem.replicas.iter().zip(start.iter().zip(&found.assignment)) {
        assert!(from == to || replica.movable && to.is_some());
    }
    assert_eq!(found, solve(solver, &problem, &start, threads, steps));
}

/// Returns replicas that fill the nodes to four fifths, each with up to `points` for one random zone of two, and a start.
pub(crate) fn preferring(replicas: u32, nodes: u32, points: i64) -> (Problem, Vec<Option<u32>>) {
    let mut random = Random::new(5);
    let capacity = [i64::from(replicas / nodes) * 5 / 4];
    let kind = |service| {
        let gain = Gain { label: 0, domain: random.below(2) as u32, points: points / (1 + random.below(3) as i64) };
        Kind { service, need: [1].into(), gains: vec![gain], ..Kind::default() }
    };
    let problem = Problem {
        resources: vec![Resource { transient: false, load_weight: 0, fills: true }],
        nodes: vec![
            Node { capacity: capacity.into(), soft_capacity: capacity.into(), size: 1_000_000 };
            nodes as usize
        ],
        labels: vec![Label { domain_of: (0..nodes).map(|node| node % 2).collect(), domains: 2 }],
        kinds: (0..replicas).map(kind).collect(),
        services: vec![Service::default(); replicas as usize],
        replicas: (0..replicas).map(|kind| Replica { kind, start: Some(kind % nodes), movable: true }).collect(),
        ..Problem::default()
    };
    let start = problem.replicas.iter().map(|replica| replica.start).collect();
    (problem, start)
}

#[test]
fn huge_costs_are_improved_and_reported() {
    let (problem, start) = preferring(8, 2, 250_000_000_000_000_000);
    for solver in SOLVERS {
        let mut costs = vec![verdict(&problem, &start).2];
        let effort = Effort { seed: 1, threads: 1, steps: Some(5_000), stop: &|| false, spent: None };
        let found = solver.improve(&problem, &start, &effort, &mut |progress| costs.push(progress.cost)).unwrap();
        assert!(costs.len() > 1 && costs.is_sorted_by(|a, b| a > b), "{}: {costs:?}", solver.name());
        assert_eq!((costs.last(), verdict(&problem, &found.assignment)), (Some(&found.cost), (0, 0, found.cost)));
    }
}

#[test]
fn nothing_to_move_ends_without_a_limit() {
    let effort = Effort { seed: 1, threads: 1, steps: None, stop: &|| false, spent: None };
    let (mut fixed, start) = preferring(4, 2, 6);
    fixed.replicas.iter_mut().for_each(|replica| replica.movable = false);
    for solver in SOLVERS {
        assert_eq!(solver.improve(&fixed, &start, &effort, &mut |_| ()).unwrap().assignment, start);
        assert_eq!(solver.improve(&Problem::default(), &[], &effort, &mut |_| ()).unwrap().steps, 0);
        assert!(solver.improve(&fixed, &[], &effort, &mut |_| ()).is_err());
    }
}

#[test]
fn a_single_node_takes_the_unplaced_replicas() {
    let (problem, _) = preferring(3, 1, 6);
    for solver in SOLVERS {
        assert_eq!(solve(solver, &problem, &[None, Some(0), None], 1, 30_000).assignment, [Some(0); 3]);
    }
}

#[test]
fn a_stop_at_any_point_leaves_a_valid_layout_and_no_further_round() {
    let (problem, start) = preferring(40, 4, 6);
    for (solver, calls) in SOLVERS.into_iter().flat_map(|solver| (0..100).step_by(3).map(move |at| (solver, at))) {
        let asked = AtomicU32::new(0);
        let stop = || asked.fetch_add(1, Ordering::Relaxed) >= calls;
        let effort = Effort { seed: 1, threads: 1, steps: None, stop: &stop, spent: None };
        let found = solver.improve(&problem, &start, &effort, &mut |_| ()).unwrap();
        assert_eq!(verdict(&problem, &found.assignment), (0, 0, found.cost));
        assert!(asked.into_inner() <= calls + 3);
    }
}
