use icefield_optimizer::Random;

use crate::Ising;

/// A spin configuration: `true` for 1, `false` for −1.
pub type Spins = Vec<bool>;

/// A method for finding low-energy spin configurations.
pub trait Sampler {
    /// Returns the settings of one run. Calls `stop` between its steps, and returns none once that is true.
    fn sample(&mut self, model: &Ising, random: &mut Random, stop: &dyn Fn() -> bool) -> Vec<Spins>;
}

/// A sampler that ignores the energy: every setting is as likely as any other.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Uniform {
    pub(crate) samples: usize,
}

impl Sampler for Uniform {
    fn sample(&mut self, model: &Ising, random: &mut Random, _stop: &dyn Fn() -> bool) -> Vec<Spins> {
        (0..self.samples).map(|_| (0..model.spins()).map(|_| random.below(2) == 1).collect()).collect()
    }
}
