//! Models and samplers, compared with all settings of a few spins.

use icefield_ising::{Coupling, Dynamics, InvalidModel, Ising, Qubo, Sampler, SimulatedBifurcation, SpinAnnealing};
use icefield_optimizer::Random;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::contract::{check_sampler, glass, lowest, settings};

fn classical_samplers() -> [Box<dyn Sampler>; 3] {
    let discrete =
        SimulatedBifurcation { dynamics: Dynamics::Discrete, steps: 300, time_step: 0.7, strength: 0.7, heating: 0.06 };
    let ballistic = SimulatedBifurcation { dynamics: Dynamics::Ballistic, heating: 0.5, ..discrete };
    [Box::new(discrete), Box::new(ballistic), Box::new(SpinAnnealing { sweeps: 500, hot: 1.0, cold: 0.1 })]
}

proptest! {
    #[test]
    fn the_energy_is_the_value_of_the_qubo_but_for_a_constant(
        terms in vec((0..5_u32, 0..5_u32, -9..9_i32), 0..20),
        square in vec((0..5_u32, -9..9_i32), 0..5),
        target in -9..9_i32,
    ) {
        let mut qubo = Qubo::new(5);
        terms.iter().for_each(|(a, b, weight)| qubo.add(*a, *b, f64::from(*weight)));
        let amounts: Vec<(u32, f64)> = square.iter().map(|(bit, amount)| (*bit, f64::from(*amount))).collect();
        qubo.add_square(&amounts, target.into(), 3.0);
        let model = qubo.into_ising().unwrap();
        for bits in settings(5) {
            let bit = |at: &u32| i32::from(bits[*at as usize]);
            let sum: i32 = square.iter().map(|(at, amount)| bit(at) * amount).sum();
            let value: i32 = terms.iter().map(|(a, b, weight)| bit(a) * bit(b) * weight).sum();
            let value = value + 3 * ((sum - target).pow(2) - target * target);
            prop_assert_eq!(model.energy(&bits) - model.energy(&[false; 5]), f64::from(value));
        }
    }
}

#[test]
fn invalid_terms_are_rejected() {
    let error = |spins, weight| Ising::new(vec![0.0; 2], &[Coupling { spins, weight }]).unwrap_err();
    assert_eq!(error([0, 2], 1.0), InvalidModel::UnknownSpin { spin: 2, spins: 2 });
    assert_eq!(error([1, 1], 1.0), InvalidModel::SelfCoupling(1));
    assert_eq!(error([0, 1], f32::NAN), InvalidModel::NotFinite);
    let mut qubo = Qubo::new(1);
    qubo.add(7, 7, 1.0);
    assert_eq!(qubo.into_ising().unwrap_err(), InvalidModel::UnknownSpin { spin: 7, spins: 1 });
}

#[test]
fn classical_samplers_find_the_ground_state_in_any_unit() {
    for (seed, unit) in (0..9).zip([1.0, 1e-9, 1e18].into_iter().cycle()) {
        let model = glass(12, seed, unit);
        let ground = lowest(&model, settings(12));
        for (at, mut sampler) in classical_samplers().into_iter().enumerate() {
            let found = lowest(&model, sampler.sample(&model, &mut Random::new(seed), &|| false));
            assert_eq!(found, ground, "sampler {at}, seed {seed}");
        }
    }
}

#[test]
fn samplers_stop_when_told_and_take_an_empty_model() {
    for mut sampler in classical_samplers() {
        check_sampler(&mut *sampler);
    }
}
