use icefield_optimizer::Random;

use crate::{Ising, Sampler, Spins};

/// The number of precomputed thresholds. A sweep reads them in order from a random start.
const THRESHOLDS: usize = 1 << 14;

/// Simulated annealing on spins (Kirkpatrick et al. 1983), the classical method to compare the others with.
///
/// It sweeps the spins in order, keeps the force on each, and reuses its random numbers (Isakov et al. 2015, "Optimised
/// simulated annealing for Ising spin glasses"). A run returns the best setting that any sweep ended in.
#[derive(Debug, Clone, Copy)]
pub struct SpinAnnealing {
    /// The number of sweeps in a run.
    pub sweeps: u32,
    /// The initial temperature, relative to the typical force on a spin. It decreases linearly.
    pub hot: f32,
    /// The final temperature, in the same unit.
    pub cold: f32,
}

impl Sampler for SpinAnnealing {
    fn sample(&mut self, model: &Ising, random: &mut Random, stop: &dyn Fn() -> bool) -> Vec<Spins> {
        // Metropolis accepts a rise of the energy if it is below the temperature times an exponential variate.
        let thresholds: Vec<f32> =
            (0..THRESHOLDS + model.spins()).map(|_| -(1.0 - random.fraction()).ln() as f32).collect();
        let mut signs: Vec<f32> = (0..model.spins()).map(|_| if random.below(2) == 1 { 1.0 } else { -1.0 }).collect();
        let mut gradients = model.fields().to_vec();
        for (spin, sign) in signs.iter().enumerate() {
            spread(model, spin, *sign, &mut gradients);
        }
        let unit = model.typical_force() as f32;
        let mut best = signs.clone();
        // The energies are relative to that of the first setting.
        let mut energy = 0.0;
        let mut lowest = 0.0;
        for sweep in 0..self.sweeps {
            if stop() {
                return Vec::new();
            }
            let temperature = unit * (self.hot + (self.cold - self.hot) * sweep as f32 / self.sweeps as f32);
            let thresholds = &thresholds[random.below(THRESHOLDS)..];
            for (spin, (sign, threshold)) in signs.iter_mut().zip(thresholds).enumerate() {
                let rise = -2.0 * *sign * gradients[spin];
                if rise < temperature * threshold {
                    *sign = -*sign;
                    energy += f64::from(rise);
                    spread(model, spin, 2.0 * *sign, &mut gradients);
                }
            }
            if energy < lowest {
                lowest = energy;
                best.copy_from_slice(&signs);
            }
        }
        vec![best.into_iter().map(|sign| sign > 0.0).collect()]
    }
}

/// Adds the effect of a change of one spin to the gradients of its neighbours.
#[inline]
fn spread(model: &Ising, spin: usize, change: f32, gradients: &mut [f32]) {
    for (other, weight) in model.row(spin) {
        gradients[*other as usize] += change * weight;
    }
}
