use std::io::{self, Read, Write};
use std::sync::Arc;

use prism_q::{
    BackendKind, Circuit, CountsResult, DistributedContext, Exactness, NoiseModel, PrismError, Seeded, Simulate,
    simulate, simulate_program,
};

use super::transport::Transport;
use super::vector::expectations;
use super::{SimulationError, Work, limits};
use crate::gang::Links;
use crate::program::Compiled;
use crate::{ControlFlow, Method, Noise, Observable, Results, Task};

/// The maximum number of blocks that one shot may run.
pub(super) const MAX_STEPS: u64 = 100_000;

/// The number of batches of full size.
const BATCHES: u32 = 32;

/// A simulation that the library does as a whole: each step is a batch of shots.
pub(super) struct Shots<'a> {
    task: &'a Task,
    links: &'a Arc<Links>,
    compiled: Compiled,
    /// The number of shots in each batch.
    batches: Vec<u32>,
    results: Results,
}

impl<'a> Shots<'a> {
    pub(super) fn new(task: &'a Task, compiled: Compiled, links: &'a Arc<Links>) -> Self {
        let shots = task.settings.shots;
        let has_one_state = task.program.flow == ControlFlow::Unitary
            && (task.settings.noise.is_none() || task.method == Method::DensityMatrix);
        // The first batches are small, so that an endless loop is found in one shot, and the estimate comes early.
        let mut batches = Vec::new();
        let mut left = shots;
        let mut size = if has_one_state { shots } else { 1 };
        while left > 0 {
            batches.push(size.min(left));
            left -= size.min(left);
            size = size.saturating_mul(4).min(shots.div_ceil(BATCHES));
        }
        Self { task, links, compiled, batches, results: Results::default() }
    }

    fn backend(&self) -> BackendKind {
        match self.task.method {
            Method::Statevector if self.links.size() > 1 => BackendKind::StatevectorDistributed {
                context: DistributedContext::from_comm(Transport::new(self.links)),
            },
            Method::Statevector => BackendKind::Statevector,
            Method::Clifford => BackendKind::Stabilizer,
            Method::Mps => BackendKind::Mps { max_bond_dim: self.task.settings.bond_dimension as usize },
            Method::TensorNetwork => BackendKind::TensorNetwork,
            Method::Sparse => BackendKind::Sparse,
            Method::DensityMatrix => BackendKind::DensityMatrix,
        }
    }

    fn simulation<'c>(&self, circuit: &'c Circuit, noise: Option<&'c NoiseModel>, seed: u64) -> Simulate<'c, Seeded> {
        let simulation = simulate(circuit).backend(self.backend()).limits(limits(self.task, self.links.size()));
        match noise {
            Some(noise) => simulation.noise(noise).seed(seed),
            None => simulation.seed(seed),
        }
    }

    fn sample(&self, shots: usize, seed: u64) -> Result<CountsResult, PrismError> {
        let rules = self.task.settings.noise.map(|noise| noise.rules());
        match &self.compiled {
            Compiled::Circuit(circuit) => {
                let noise = rules.map(|rules| rules.build(circuit)).transpose()?;
                self.simulation(circuit, noise.as_ref(), seed).sample_counts(shots)
            }
            Compiled::Dynamic(program) => {
                let simulation = simulate_program(program).backend(self.backend()).max_steps(MAX_STEPS);
                match &rules {
                    Some(rules) => simulation.noise(rules).seed(seed).sample_counts(shots),
                    None => simulation.seed(seed).sample_counts(shots),
                }
            }
        }
    }

    fn note(&mut self, exactness: Exactness) {
        // A method that can truncate also reports this when it has not had to.
        if let Exactness::Approximate { fidelity_lower_bound: bound } = exactness
            && bound.is_none_or(|bound| bound < 1.0 - 1e-9)
        {
            self.results.approximate = true;
            self.results.fidelity = bound.map(|bound| bound.min(self.results.fidelity.unwrap_or(1.0)));
        }
    }
}

impl Work for Shots<'_> {
    fn steps(&self) -> u64 {
        self.batches.len() as u64
    }

    fn fraction_done(&self, steps: u64) -> f64 {
        f64::from(self.batches.iter().take(steps as usize).sum::<u32>()) / f64::from(self.task.settings.shots.max(1))
    }

    fn start(&mut self, saved: Option<&mut dyn Read>) -> Result<(), SimulationError> {
        if let Some(saved) = saved {
            self.results = serde_json::from_reader(io::BufReader::new(saved)).map_err(io::Error::from)?;
        }
        Ok(())
    }

    fn step(&mut self, step: u64) -> Result<(), SimulationError> {
        let program = &self.task.program;
        // The library derives the seeds of shots from this one, so those of two batches must not be close.
        let seed = blake3::hash(bytemuck::bytes_of(&[self.task.settings.seed, step]));
        let seed = bytemuck::pod_read_unaligned(&seed.as_bytes()[..8]);
        let batch = self.sample(self.batches[step as usize] as usize, seed).map_err(|error| match error {
            PrismError::StepLimit { region, .. } => SimulationError::InfiniteLoop {
                place: program.loop_location(&region).map_or_else(|| "a loop".into(), |at| format!("the loop at {at}")),
            },
            other => other.into(),
        })?;
        for (words, count) in &batch.counts {
            let label = program.label(|bit| words.get(bit / 64).is_some_and(|word| word >> (bit % 64) & 1 == 1));
            *self.results.counts.entry(label).or_default() += count;
        }
        self.note(batch.metadata.exactness);
        Ok(())
    }

    fn save(&mut self, file: &mut dyn Write) -> io::Result<()> {
        file.write_all(&serde_json::to_vec(&self.results)?)
    }

    fn finish(&mut self) -> Result<Results, SimulationError> {
        let settings = &self.task.settings;
        if let (Compiled::Circuit(circuit), [_, ..]) = (&self.compiled, &settings.observables[..]) {
            let circuit = circuit.without_measurements();
            let noise =
                settings.noise.map(|noise| Noise { readout: 0.0, ..noise }.rules().build(&circuit)).transpose()?;
            let products: Vec<_> = settings.observables.iter().flat_map(Observable::products).collect();
            let found =
                self.simulation(&circuit, noise.as_ref(), settings.seed).expectation_values_reported(&products)?;
            self.note(found.metadata.exactness);
            self.results.expectations = expectations(&settings.observables, found.values);
        }
        Ok(std::mem::take(&mut self.results))
    }
}
