//! A placement solver that samples the Ising models of `icefield-ising` with a simulated quantum circuit.

mod circuit;

use icefield_ising::{Control, NeighbourhoodSize, Rounds};
use icefield_optimizer::{Effort, Improved, InvalidProblem, Problem, Progress, Solver};

pub use self::circuit::QaoaCircuit;

const ROUNDS: Rounds = Rounds { extent: NeighbourhoodSize { nodes: 3, choices: 10 }, steps_per_round: 500 };

/// The depth of the circuit. Deeper ones gain less in the same time.
const LAYERS: u8 = 1;
/// The number of changes of the angles that each round tries. The angles carry over, so a few are enough.
const TRIALS: u16 = 2;
/// The number of measurements of each tuned circuit.
const SHOTS: u16 = 16;

/// The solver `qaoa`: a [`QaoaCircuit`] on neighbourhoods of up to 10 qubits.
#[derive(Debug, Clone, Copy, Default)]
pub struct Qaoa;

impl Qaoa {
    /// The control experiment for this solver.
    pub const CONTROL: Control = Control { name: "random-for-qaoa", rounds: ROUNDS, samples: SHOTS as usize };
}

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
        ROUNDS.improve(&QaoaCircuit::new(LAYERS, TRIALS, SHOTS), problem, start, effort, progress)
    }
}
