use icefield_optimizer::{Effort, Improved, InvalidProblem, Problem, Progress, Solver};

use crate::bifurcation::LANES;
use crate::neighbourhood::NeighbourhoodSize;
use crate::rounds::Rounds;
use crate::sampler::Uniform;
use crate::{Dynamics, SimulatedBifurcation};

const ROUNDS: Rounds = Rounds { extent: NeighbourhoodSize { nodes: 3, choices: 48 }, steps_per_round: 1_500 };

/// The run for each neighbourhood. Many short runs gain more than a few long ones in the same time.
const SHORT_RUN: SimulatedBifurcation =
    SimulatedBifurcation { dynamics: Dynamics::Ballistic, steps: 40, time_step: 0.7, strength: 0.7, heating: 0.0 };

/// The solver `bifurcation`: [`SimulatedBifurcation`] on neighbourhoods of up to 48 spins.
#[derive(Debug, Clone, Copy, Default)]
pub struct Bifurcation;

impl Bifurcation {
    /// The control experiment for this solver.
    pub const CONTROL: Control = Control { name: "random-for-bifurcation", rounds: ROUNDS, samples: LANES };
}

impl Solver for Bifurcation {
    fn name(&self) -> &'static str {
        "bifurcation"
    }

    fn improve(
        &self,
        problem: &Problem,
        start: &[Option<u32>],
        effort: &Effort<'_>,
        progress: &mut dyn FnMut(&Progress),
    ) -> Result<Improved, InvalidProblem> {
        ROUNDS.improve(&SHORT_RUN, problem, start, effort, progress)
    }
}

/// A control experiment for a solver: the same neighbourhoods, repair and number of samples, but the samples are
/// uniformly random. With the same `steps`, it makes the same number of rounds.
#[derive(Debug, Clone, Copy)]
pub struct Control {
    /// The name under which its results are reported.
    pub name: &'static str,
    /// The neighbourhood search settings, the same as those of the solver under comparison.
    pub rounds: Rounds,
    /// The number of samples that the solver draws in each round.
    pub samples: usize,
}

impl Solver for Control {
    fn name(&self) -> &'static str {
        self.name
    }

    fn improve(
        &self,
        problem: &Problem,
        start: &[Option<u32>],
        effort: &Effort<'_>,
        progress: &mut dyn FnMut(&Progress),
    ) -> Result<Improved, InvalidProblem> {
        self.rounds.improve(&Uniform { samples: self.samples }, problem, start, effort, progress)
    }
}
