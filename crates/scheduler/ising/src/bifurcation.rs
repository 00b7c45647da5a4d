use icefield_optimizer::Random;

use crate::{Ising, Sampler, Spins};

/// The number of independent trajectories in a run. They share each read of a coupling, and fill vector registers.
pub(crate) const LANES: usize = 16;

/// One number for each trajectory.
type Lanes = [f32; LANES];

/// The maximum initial position and momentum.
const START_SPREAD: f32 = 0.1;

/// Simulated bifurcation (Goto et al. 2021, "High-performance combinatorial optimization based on classical mechanics").
///
/// Each spin is a particle between walls at −1 and 1. A force towards 0 fades during the run, so that the couplings
/// drive each particle to one of the walls. A run returns the ends of 16 trajectories.
#[derive(Debug, Clone, Copy)]
pub struct SimulatedBifurcation {
    /// The way in which particles act on each other.
    pub dynamics: Dynamics,
    /// The number of time steps in a run.
    pub steps: u32,
    /// The length of a time step. If it is too long for the `strength`, all particles swing from wall to wall.
    pub time_step: f32,
    /// The strength of the model's forces, relative to the typical force on a spin. The paper uses 0.5.
    pub strength: f32,
    /// The rate at which momenta grow, which helps out of local minima (Kanao and Goto 2022, "Simulated bifurcation
    /// assisted by thermal fluctuation"); 0 for none.
    pub heating: f32,
}

/// A variant of simulated bifurcation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dynamics {
    /// A particle acts on others with its position. This settles in few steps.
    Ballistic,
    /// A particle acts on others with the sign of its position. This finds lower energies in long runs.
    Discrete,
}

impl Sampler for SimulatedBifurcation {
    fn sample(&mut self, model: &Ising, random: &mut Random, stop: &dyn Fn() -> bool) -> Vec<Spins> {
        let mut near_zero = |_| std::array::from_fn(|_| START_SPREAD * (2.0 * random.fraction() as f32 - 1.0));
        let mut positions: Vec<Lanes> = (0..model.spins()).map(&mut near_zero).collect();
        let mut momenta: Vec<Lanes> = (0..model.spins()).map(&mut near_zero).collect();
        let mut sources = positions.clone();
        let strength = self.strength / model.typical_force() as f32;
        for step in 0..self.steps {
            if stop() {
                return Vec::new();
            }
            sources.copy_from_slice(&positions);
            if self.dynamics == Dynamics::Discrete {
                sources.as_flattened_mut().iter_mut().for_each(|source| *source = 1.0_f32.copysign(*source));
            }
            let restoring = 1.0 - step as f32 / self.steps as f32;
            for (spin, (position, momentum)) in positions.iter_mut().zip(&mut momenta).enumerate() {
                self.advance(position, momentum, &gradient(model, spin, &sources), restoring, strength);
            }
        }
        (0..LANES).map(|lane| positions.iter().map(|position| position[lane] > 0.0).collect()).collect()
    }
}

impl SimulatedBifurcation {
    /// Moves one particle by a step of the symplectic Euler method. A wall stops it.
    #[inline]
    fn advance(&self, position: &mut Lanes, momentum: &mut Lanes, gradient: &Lanes, restoring: f32, strength: f32) {
        for ((position, momentum), gradient) in position.iter_mut().zip(momentum).zip(gradient) {
            let pushed = *momentum - (restoring * *position + strength * gradient) * self.time_step;
            let moved = *position + pushed * self.time_step;
            let kept = if moved.abs() > 1.0 { 0.0 } else { pushed };
            *momentum = kept + self.heating * self.time_step * *momentum;
            *position = moved.clamp(-1.0, 1.0);
        }
    }
}

/// Returns the derivative of the energy by one spin, in every trajectory.
#[inline]
fn gradient(model: &Ising, spin: usize, sources: &[Lanes]) -> Lanes {
    let mut sums = [model.fields()[spin]; LANES];
    for (other, weight) in model.row(spin) {
        for (sum, source) in sums.iter_mut().zip(&sources[*other as usize]) {
            *sum += weight * source;
        }
    }
    sums
}
