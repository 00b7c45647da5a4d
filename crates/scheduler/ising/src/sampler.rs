use icefield_optimizer::Random;

use crate::Ising;

/// A spin configuration: `true` for 1, `false` for −1.
pub type Spins = Vec<bool>;

/// A method for finding low-energy spin configurations.
pub trait Sampler {
    /// Returns the samples of one run. Polls `stop` between steps, and returns no samples if cancelled.
    fn sample(&mut self, model: &Ising, random: &mut Random, stop: &dyn Fn() -> bool) -> Vec<Spins>;
}

/// A sampler that draws spin configurations uniformly at random.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Uniform {
    pub(crate) samples: usize,
}

impl Sampler for Uniform {
    fn sample(&mut self, model: &Ising, random: &mut Random, _stop: &dyn Fn() -> bool) -> Vec<Spins> {
        (0..self.samples).map(|_| (0..model.spins()).map(|_| random.below(2) == 1).collect()).collect()
    }
}
