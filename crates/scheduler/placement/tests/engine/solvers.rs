//! Solvers run in parallel, and the best valid placement wins, whatever a solver claims.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use icefield_optimizer::{self as search, Improved, InvalidProblem, Problem};
use icefield_placement::{Annealing, Effort, Improvement, Solver, SolverResult};
use icefield_spec::{Bytes, Cpu};

use crate::fleet::{Fleet, demand, host, name};

const EFFORT: Effort<'static> =
    Effort { seed: 1, threads: 1, steps: Some(20_000), moves: None, stop: &|| false, spent: None };

/// A fake solver that applies a scripted edit to the initial layout, and understates the cost by `discount`.
struct Scripted<F> {
    edit: F,
    discount: i64,
}

fn scripted<F: Fn(&mut Vec<Option<u32>>, &search::Effort<'_>) + Sync>(edit: F) -> Scripted<F> {
    Scripted { edit, discount: 0 }
}

impl<F: Fn(&mut Vec<Option<u32>>, &search::Effort<'_>) + Sync> Solver for Scripted<F> {
    fn name(&self) -> &'static str {
        "scripted"
    }

    fn improve(
        &self,
        problem: &Problem,
        start: &[Option<u32>],
        effort: &search::Effort<'_>,
        _: &mut dyn FnMut(&search::Progress),
    ) -> Result<Improved, InvalidProblem> {
        let mut assignment = start.to_vec();
        (self.edit)(&mut assignment, effort);
        let mut cost = search::evaluate(problem, &assignment).map(|(cost, _)| cost).unwrap_or_default();
        cost.amount -= self.discount;
        Ok(Improved { assignment, cost, steps: 1 })
    }
}

/// Returns four nodes with one replica each: two of `api`, then two of `web`, which calls it. A node holds two replicas.
fn apart() -> Fleet {
    let mut fleet = Fleet::default();
    let mut large = demand(2);
    large.cpu = Cpu::from_millis(1500);
    fleet.add_service("api", [large.clone()]);
    for number in 0..4 {
        fleet.add_host(host(&format!("n{number}"), &[]));
    }
    fleet.add_service("web", [large.clone()]);
    let mut fleet = fleet.after(&fleet.solve());
    large.rules.talks_to.insert(name("api"), Bytes::new(20 << 20));
    fleet.add_service("web", [large]);
    fleet
}

fn improve(solvers: &[&dyn Solver]) -> Improvement {
    apart().engine().improve_with(solvers, &EFFORT)
}

#[test]
fn the_search_alone_does_the_same_as_improve() {
    let found = improve(&[&Annealing]);
    assert_eq!(found, apart().engine().improve(&EFFORT, &mut |_| ()));
    assert_eq!(found.results, [SolverResult { solver: "search", cost: Some(found.after), moves: 2 }]);
    assert_eq!((found.winner, found.changes.len()), (Some("search"), 2));
}

#[test]
fn the_lower_cost_wins_and_the_loser_is_reported() {
    let found = improve(&[&scripted(|layout, _| layout[2] = layout[0]), &Annealing]);
    assert_eq!((found.winner, &found.changes), (Some("search"), &improve(&[&Annealing]).changes));
    let loser = found.results[0];
    assert!(loser.moves == 1 && loser.cost.is_some_and(|cost| found.after < cost && cost < found.before), "{found:?}");
}

#[test]
fn the_earlier_solver_wins_a_tie() {
    let best = scripted(|layout, _| layout.copy_within(..2, 2));
    let found = improve(&[&best, &Annealing]);
    assert_eq!((found.winner, found.results[0].cost), (Some("scripted"), found.results[1].cost));
    assert_eq!(improve(&[&Annealing, &best]).winner, Some("search"));
}

#[test]
fn invalid_solver_results_are_rejected() {
    let lying = Scripted { discount: 1, ..scripted(|layout, _| layout.copy_within(..2, 2)) };
    let overloading = scripted(|layout, _| layout.fill(Some(0)));
    let dropping = scripted(|layout, _| layout[3] = None);
    let short = scripted(|layout, _| layout.truncate(2));
    let lost = scripted(|layout, _| layout[0] = Some(99));
    for cheat in [&lying as &dyn Solver, &overloading, &dropping, &short, &lost] {
        let alone = improve(&[cheat]);
        assert_eq!((alone.winner, alone.after, alone.changes.len()), (None, alone.before, 0));
        let found = improve(&[cheat, &Annealing]);
        assert_eq!(found.results[0], SolverResult { solver: "scripted", cost: None, moves: 0 });
        assert_eq!(found.winner, Some("search"));
    }
}

#[test]
fn nobody_wins_without_a_gain() {
    let found = improve(&[&scripted(|_, _| ())]);
    assert_eq!(found.results, [SolverResult { solver: "scripted", cost: Some(found.before), moves: 0 }]);
    assert_eq!((found.winner, improve(&[]).winner), (None, None));
}

#[test]
fn every_result_keeps_to_the_limit_of_moves() {
    let solvers: [&dyn Solver; 2] = [&scripted(|layout, _| layout.copy_within(..2, 2)), &Annealing];
    let found = apart().engine().improve_with(&solvers, &Effort { moves: Some(1), ..EFFORT });
    assert_eq!((found.results[0].moves, found.results[1].moves, found.changes.len()), (1, 1, 1));
}

#[test]
fn solvers_run_at_the_same_time_and_share_the_threads() {
    for (threads, expected) in [(1, 3), (7, 7)] {
        let given = AtomicUsize::new(0);
        let began = Instant::now();
        let waiting = scripted(|_, effort| {
            given.fetch_add(effort.threads, Ordering::SeqCst);
            while given.load(Ordering::SeqCst) < expected {
                assert!(began.elapsed() < Duration::from_secs(30), "the other solvers have not started");
                std::thread::yield_now();
            }
        });
        apart().engine().improve_with(&[&waiting, &waiting, &waiting], &Effort { threads, ..EFFORT });
        assert_eq!(given.into_inner(), expected);
    }
}
