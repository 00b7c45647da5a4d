//! QAOA as a sampler and as a placement solver.

use icefield_ising::Sampler;
use icefield_optimizer::{Random, Solver};
use icefield_quantum::{Qaoa, QaoaCircuit};
use proptest::prelude::*;

use crate::contract::{check_contract, check_sampler, glass, lowest, preferring, settings, solve, verdict};
use crate::sample::draws;

pub(crate) const SOLVERS: [&dyn Solver; 1] = [&Qaoa];

#[test]
fn qaoa_beats_uniform_sampling_and_tuning_helps() {
    for seed in 0..3 {
        let model = glass(6, seed, 1.0);
        let ground = lowest(&model, settings(6));
        let energies = |trials| -> Vec<f64> {
            let shots = QaoaCircuit::new(2, trials, 2000).sample(&model, &mut Random::new(seed), &|| false);
            shots.iter().map(|shot| model.energy(shot)).collect()
        };
        let mean = |energies: &[f64]| energies.iter().sum::<f64>() / 2000.0;
        let tuned = energies(40);
        // Uniform sampling has the mean energy 0, and finds the ground state once in 64 shots.
        assert!(mean(&tuned) < 0.55 * ground, "{} against {ground}", mean(&tuned));
        assert!(tuned.iter().filter(|energy| **energy == ground).count() > 5 * 2000 / 64);
        assert!(mean(&tuned) < mean(&energies(0)));
    }
}

#[test]
fn qaoa_leaves_large_models_alone() {
    let model = glass(QaoaCircuit::MAX_QUBITS as u32 + 1, 1, 1.0);
    assert!(QaoaCircuit::new(1, 1, 1).sample(&model, &mut Random::new(1), &|| false).is_empty());
}

#[test]
fn qaoa_stops_when_told_and_takes_an_empty_model() {
    for layers in [2, 0] {
        check_sampler(&mut QaoaCircuit::new(layers, 2, 1));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]

    #[test]
    fn qaoa_keeps_the_contract(mut draw in draws()) {
        check_contract(&Qaoa, &mut draw, 2_000);
    }
}

#[test]
fn qaoa_gains_more_than_its_control_in_as_many_rounds() {
    let (problem, start) = preferring(400, 4, 600);
    let before = verdict(&problem, &start).2.amount;
    let gain = |solver, steps| before - solve(solver, &problem, &start, 1, steps).cost.amount;
    let own = gain(&Qaoa, 50_000);
    let control = gain(&Qaoa::CONTROL, 50_000);
    assert!(own > control, "{own} against {control}");
}
