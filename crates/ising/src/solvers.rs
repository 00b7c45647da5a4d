use icefield_search::{Effort, Improved, InvalidProblem, Problem, Progress, Solver};

use crate::bifurcation::LANES;
use crate::neighbourhood::Extent;
use crate::rounds::Rounds;
use crate::sampler::Uniform;
use crate::{Dynamics, QaoaCircuit, SimulatedBifurcation};

const BIFURCATION_ROUNDS: Rounds = Rounds { extent: Extent { nodes: 3, choices: 48 }, steps_per_round: 1_500 };
const QAOA_ROUNDS: Rounds = Rounds { extent: Extent { nodes: 3, choices: 10 }, steps_per_round: 500 };

/// The run for each neighbourhood. Many short runs gain more than a few long ones in the same time.
const SHORT_RUN: SimulatedBifurcation =
    SimulatedBifurcation { dynamics: Dynamics::Ballistic, steps: 40, time_step: 0.7, strength: 0.7, heating: 0.0 };

/// The depth of the circuit. Deeper ones gain less in the same time.
const LAYERS: u8 = 1;
/// The number of changes of the angles that each round tries. The angles carry over, so a few are enough.
const TRIALS: u16 = 2;
/// The number of measurements of each tuned circuit.
const SHOTS: u16 = 16;

/// The solver `bifurcation`: [`SimulatedBifurcation`] on neighbourhoods of up to 48 spins.
#[derive(Debug, Clone, Copy, Default)]
pub struct Bifurcation;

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
        BIFURCATION_ROUNDS.improve(&SHORT_RUN, problem, start, effort, progress)
    }
}

/// The solver `qaoa`: a [`QaoaCircuit`] on neighbourhoods of up to 10 qubits.
#[derive(Debug, Clone, Copy, Default)]
pub struct Qaoa;

impl Solver for Qaoa {
    fn name(&self) -> &'static str {
        "qaoa"
    }

    fn improve(
        &self,
        problem: &Problem,
        start: &[Option<u32>],
        effort: &Effort<'_>,
        progress: &mut dyn FnMut(&Progress),
    ) -> Result<Improved, InvalidProblem> {
        QAOA_ROUNDS.improve(&QaoaCircuit::new(LAYERS, TRIALS, SHOTS), problem, start, effort, progress)
    }
}

/// A control experiment for a solver: the same neighbourhoods, repair and number of samples, but the samples are
/// uniformly random. With the same `steps`, it makes the same number of rounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// The control for [`Bifurcation`].
    ForBifurcation,
    /// The control for [`Qaoa`].
    ForQaoa,
}

impl Solver for Control {
    fn name(&self) -> &'static str {
        match self {
            Self::ForBifurcation => "random-for-bifurcation",
            Self::ForQaoa => "random-for-qaoa",
        }
    }

    fn improve(
        &self,
        problem: &Problem,
        start: &[Option<u32>],
        effort: &Effort<'_>,
        progress: &mut dyn FnMut(&Progress),
    ) -> Result<Improved, InvalidProblem> {
        let (rounds, samples) = match self {
            Self::ForBifurcation => (BIFURCATION_ROUNDS, LANES),
            Self::ForQaoa => (QAOA_ROUNDS, SHOTS.into()),
        };
        rounds.improve(&Uniform { samples }, problem, start, effort, progress)
    }
}
