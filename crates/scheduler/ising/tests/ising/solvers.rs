//! The solver `bifurcation` and its control, judged by the independent checker.

use icefield_ising::Bifurcation;
use icefield_optimizer::Solver;
use proptest::prelude::*;

use crate::contract::{check_contract, preferring, solve, verdict};
use crate::sample::draws;

pub(crate) const SOLVERS: [&dyn Solver; 2] = [&Bifurcation, &Bifurcation::CONTROL];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn bifurcation_keeps_the_contract(mut draw in draws()) {
        check_contract(&Bifurcation, &mut draw, 12_000);
    }

    #[test]
    fn random_samples_cannot_break_the_contract(mut draw in draws()) {
        check_contract(&Bifurcation::CONTROL, &mut draw, 30_000);
    }
}

#[test]
fn bifurcation_gains_more_than_its_control_in_as_many_rounds() {
    let (problem, start) = preferring(400, 4, 600);
    let before = verdict(&problem, &start).2.amount;
    let gain = |solver, steps| before - solve(solver, &problem, &start, 1, steps).cost.amount;
    let own = gain(&Bifurcation, 45_000);
    let control = gain(&Bifurcation::CONTROL, 45_000);
    assert!(own > control * 3 / 2, "{own} against {control}");
}

#[test]
fn a_large_fleet_is_improved_and_checked() {
    let (problem, start) = preferring(200_000, 20_000, 6);
    let found = solve(&Bifurcation, &problem, &start, 1, 30_000);
    assert_eq!(verdict(&problem, &found.assignment), (0, 0, found.cost));
    assert!(found.cost < verdict(&problem, &start).2);
}
