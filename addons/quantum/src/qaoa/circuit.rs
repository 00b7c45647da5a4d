use icefield_ising::{Ising, Sampler, Spins};
use icefield_optimizer::Random;
use prism_q::backend::Backend;
use prism_q::{Circuit, Gate, StatevectorBackend};

/// The scale of the first angles, in radians. It is the time step of the annealing that they imitate.
const INITIAL_ANGLE_SCALE: f64 = 0.75;
/// The optimiser's initial step size, in radians.
const INITIAL_STEP_SIZE: f64 = 0.2;

/// The quantum approximate optimisation algorithm (Farhi, Goldstone and Gutmann 2014), run on a simulated state vector.
///
/// A run tunes the angles of the circuit for the lowest mean energy, and then measures its final state. The next run
/// starts from these angles, since similar models have similar best angles (Brandão et al. 2018, arXiv:1812.04170).
/// A model of more than [`Self::MAX_QUBITS`] spins gets no samples.
#[derive(Debug, Clone)]
pub struct QaoaCircuit {
    /// The angles of the energy's phase (γ) and of the mixer (β), for each layer.
    angles: Vec<[f64; 2]>,
    trials: usize,
    shots: usize,
}

/// The final state of a circuit.
struct FinalState {
    /// The probability of each setting. Bit i of the index is set if spin i is `true`.
    probabilities: Vec<f64>,
    mean_energy: f64,
}

impl QaoaCircuit {
    /// The maximum number of spins of a model. Each one more doubles the time and the memory.
    pub const MAX_QUBITS: usize = 12;

    /// Creates a circuit of `layers` layers. A run tries `trials` changes of the angles and returns `shots` settings.
    ///
    /// The first angles are a linear ramp (Sack and Serbyn 2021, "Quantum annealing initialization of the quantum
    /// approximate optimization algorithm").
    pub fn new(layers: u8, trials: u16, shots: u16) -> Self {
        let shares = (0..layers).map(|layer| (f64::from(layer) + 0.5) / f64::from(layers));
        let angles = shares.map(|share| [INITIAL_ANGLE_SCALE * share, INITIAL_ANGLE_SCALE * (1.0 - share)]).collect();
        Self { angles, trials: trials.into(), shots: shots.into() }
    }

    /// Tunes the angles by compass search (Kolda, Lewis and Torczon 2003) from a random angle on. Returns the best
    /// circuit's outcome; `None` if it was stopped.
    fn optimise(&mut self, model: &Ising, random: &mut Random, stop: &dyn Fn() -> bool) -> Option<FinalState> {
        let energies = energies(model);
        let mut best = simulate(model, &self.angles, &energies)?;
        let directions = 4 * self.angles.len();
        let mut direction = random.below(directions);
        let mut stride = INITIAL_STEP_SIZE;
        let mut failures = 0;
        for _ in 0..self.trials {
            if stop() {
                return None;
            }
            let mut angles = self.angles.clone();
            let Some(angle) = angles.as_flattened_mut().get_mut(direction / 2) else { break };
            *angle += if direction.is_multiple_of(2) { stride } else { -stride };
            let outcome = simulate(model, &angles, &energies)?;
            if outcome.mean_energy < best.mean_energy {
                best = outcome;
                self.angles = angles;
                failures = 0;
                continue;
            }
            direction = (direction + 1) % directions;
            failures += 1;
            if failures == directions {
                stride /= 2.0;
                failures = 0;
            }
        }
        Some(best)
    }
}

impl Sampler for QaoaCircuit {
    fn sample(&mut self, model: &Ising, random: &mut Random, stop: &dyn Fn() -> bool) -> Vec<Spins> {
        if model.spins() > Self::MAX_QUBITS || stop() {
            return Vec::new();
        }
        let Some(FinalState { probabilities: mut cumulative, .. }) = self.optimise(model, random, stop) else {
            return Vec::new();
        };
        let mut total = 0.0;
        for probability in &mut cumulative {
            total += *probability;
            *probability = total;
        }
        let measure = |_| {
            let drawn = random.fraction() * total;
            let index = cumulative.partition_point(|sum| *sum <= drawn);
            (0..model.spins()).map(|spin| index >> spin & 1 == 1).collect()
        };
        (0..self.shots).map(measure).collect()
    }
}

/// Returns the energy of every setting, less that of the first. It only serves to compute a state's mean energy, which
/// hardware would estimate from measurements.
fn energies(model: &Ising) -> Vec<f64> {
    let mut energies = vec![0.0];
    for (spin, field) in model.fields().iter().enumerate() {
        for index in 0..energies.len() {
            let pull = |(other, weight): &(u32, f32)| if index >> other & 1 == 1 { *weight } else { -weight };
            let gradient = field + model.row(spin).iter().map(pull).sum::<f32>();
            energies.push(energies[index] + 2.0 * f64::from(gradient));
        }
    }
    energies
}

/// Runs the circuit. Returns `None` if the simulator rejects it.
fn simulate(model: &Ising, angles: &[[f64; 2]], energies: &[f64]) -> Option<FinalState> {
    // The circuit has no measurement, so the simulator's seed has no effect.
    let mut simulator = StatevectorBackend::new(0);
    simulator.init(model.spins(), 0).ok()?;
    simulator.apply_instructions(&circuit(model, angles).instructions).ok()?;
    let probabilities = simulator.probabilities().ok()?;
    let mean_energy = probabilities.iter().zip(energies).map(|(probability, energy)| probability * energy).sum();
    Some(FinalState { probabilities, mean_energy })
}

/// Returns the gates: a uniform superposition, and then exp(−iγH) and exp(iβ ΣX) for each layer.
fn circuit(model: &Ising, angles: &[[f64; 2]]) -> Circuit {
    let qubits = model.spins();
    let unit = model.typical_force();
    let mut circuit = Circuit::new(qubits, 0);
    (0..qubits).for_each(|qubit| circuit.add_gate(Gate::H, &[qubit]));
    for [gamma, beta] in angles {
        let rotation = |weight: f32| 2.0 * gamma * f64::from(weight) / unit;
        for (qubit, field) in model.fields().iter().enumerate() {
            // A spin of 1 is the state |1⟩, for which Z is −1.
            circuit.add_gate(Gate::Rz(-rotation(*field)), &[qubit]);
            for (other, weight) in model.row(qubit).iter().filter(|(other, _)| *other as usize > qubit) {
                circuit.add_gate(Gate::Rzz(rotation(*weight)), &[qubit, *other as usize]);
            }
        }
        (0..qubits).for_each(|qubit| circuit.add_gate(Gate::Rx(-2.0 * beta), &[qubit]));
    }
    circuit
}

#[cfg(test)]
mod tests {
    use icefield_ising::Coupling;

    use super::*;

    #[test]
    fn one_layer_has_the_mean_energy_that_theory_gives() {
        let gamma = 0.4_f64;
        let beta = 0.3_f64;
        let mean = |model: Ising| {
            let outcome = simulate(&model, &[[gamma, beta]], &energies(&model)).unwrap();
            outcome.mean_energy + model.energy(&[])
        };
        let field = mean(Ising::new(vec![1.0], &[]).unwrap());
        assert!((field + (2.0 * beta).sin() * (2.0 * gamma).sin()).abs() < 1e-9, "{field}");
        let edge = mean(Ising::new(vec![0.0; 2], &[Coupling { spins: [0, 1], weight: 1.0 }]).unwrap());
        assert!((edge + (4.0 * beta).sin() * (2.0 * gamma).sin()).abs() < 1e-9, "{edge}");
    }
}
