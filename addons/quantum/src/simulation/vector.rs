use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io::{self, Read, Write};
use std::sync::Arc;

use num_complex::Complex64;
use prism_q::{Circuit, Instruction};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::shard::Shard;
use super::{SimulationError, Work};
use crate::gang::Links;
use crate::{Amplitude, Expectation, Observable, Results, Task};

/// The probability below which an amplitude is a rounding error.
const NEGLIGIBLE_PROBABILITY: f64 = 1e-24;

/// The simulation of a circuit whose measurements come last: each step applies some gates, and all shots are drawn at the end.
pub(super) struct FinalVector<'a> {
    task: &'a Task,
    links: &'a Links,
    shard: Shard,
    gates: Vec<Instruction>,
    gates_per_step: usize,
    /// The qubit that each bit is measured from.
    sources: BTreeMap<usize, usize>,
}

impl<'a> FinalVector<'a> {
    pub(super) fn new(task: &'a Task, circuit: Circuit, links: &'a Arc<Links>) -> Self {
        let sources = circuit.measurement_map().into_iter().map(|(qubit, bit)| (bit, qubit)).collect();
        let mut gates = circuit.instructions;
        gates.retain(|instruction| matches!(instruction, Instruction::Gate { .. }));
        // A step takes some seconds at most, unless it would be too short for fusion.
        let local_qubits = circuit.num_qubits - links.size().ilog2() as usize;
        let gates_per_step = (1 << 35_usize.saturating_sub(local_qubits)).clamp(128, 2048);
        Self { task, links, shard: Shard::new(links), gates, gates_per_step, sources }
    }

    /// Returns the index of the shard's first amplitude.
    fn offset(&self) -> u64 {
        (self.links.rank() as u64) << (self.task.program.qubits - self.links.size().ilog2() as usize)
    }

    /// Draws the shots by inversion of the cumulative distribution, in two passes and without a table of it. The draws do not depend
    /// on the number of replicas.
    fn counts(&mut self) -> Result<BTreeMap<String, u64>, SimulationError> {
        let mut mass = 0.0;
        self.shard.read(&mut |block| mass += block.iter().map(Complex64::norm_sqr).sum::<f64>())?;
        let masses = self.links.gather(&[mass])?;
        let sum_before = |rank: usize| masses[..rank].iter().sum::<f64>();
        let total = sum_before(masses.len());
        let rank = self.links.rank();
        let own = sum_before(rank)..sum_before(rank + 1);
        let mut random = SmallRng::seed_from_u64(self.task.settings.seed);
        let draws = (0..self.task.settings.shots).map(|_| (random.random::<f64>() * total).min(total.next_down()));
        let mut draws: Vec<f64> = draws.filter(|draw| own.contains(draw)).collect();
        draws.sort_unstable_by(|a, b| b.total_cmp(a));

        let mut states = Vec::with_capacity(draws.len());
        let mut index = self.offset();
        let mut last_possible = self.offset();
        let mut cumulative = own.start;
        self.shard.read(&mut |block| {
            for probability in block.iter().map(Complex64::norm_sqr) {
                cumulative += probability;
                last_possible = if probability > NEGLIGIBLE_PROBABILITY { index } else { last_possible };
                while draws.pop_if(|draw| *draw < cumulative).is_some() {
                    states.push(index);
                }
                index += 1;
            }
        })?;
        // The two sums can differ by rounding.
        states.extend(draws.iter().map(|_| last_possible));

        let mut counts = BTreeMap::new();
        for states in self.links.gather_each(&states, self.task.settings.shots as usize)? {
            for equal in states.chunk_by(|a, b| a == b) {
                let bit = |bit| self.sources.get(&bit).is_some_and(|qubit| equal[0] >> qubit & 1 == 1);
                *counts.entry(self.task.program.label(bit)).or_default() += equal.len() as u64;
            }
        }
        Ok(counts)
    }

    /// Returns the largest amplitudes. Among those that are equal but for rounding, the lowest states come first.
    fn amplitudes(&mut self) -> Result<Vec<Amplitude>, SimulationError> {
        let wanted = self.task.settings.amplitudes as usize;
        if wanted == 0 {
            return Ok(Vec::new());
        }
        let rank = |[index, re, im]: [u64; 3]| {
            let probability = Complex64::new(f64::from_bits(re), f64::from_bits(im)).norm_sqr();
            (Reverse((probability as f32).to_bits()), index)
        };
        let mut largest = BinaryHeap::new();
        let mut index = self.offset();
        self.shard.read(&mut |block| {
            for amplitude in block {
                let entry = [index, amplitude.re.to_bits(), amplitude.im.to_bits()];
                let is_large = largest.len() < wanted || largest.peek().is_some_and(|(least, _)| rank(entry) < *least);
                if is_large && amplitude.norm_sqr() > NEGLIGIBLE_PROBABILITY {
                    largest.push((rank(entry), entry));
                    if largest.len() > wanted {
                        largest.pop();
                    }
                }
                index += 1;
            }
        })?;
        let own: Vec<[u64; 3]> = largest.into_iter().map(|(_, entry)| entry).collect();
        let mut all = self.links.gather_each(&own, wanted)?.concat();
        all.sort_unstable_by_key(|entry| rank(*entry));
        let width = self.task.program.qubits;
        let amplitude = |[index, re, im]: [u64; 3]| Amplitude {
            state: format!("{index:0width$b}"),
            re: f64::from_bits(re),
            im: f64::from_bits(im),
        };
        Ok(all.into_iter().take(wanted).map(amplitude).collect())
    }
}

impl Work for FinalVector<'_> {
    fn steps(&self) -> u64 {
        self.gates.len().div_ceil(self.gates_per_step) as u64
    }

    fn fraction_done(&self, steps: u64) -> f64 {
        (steps as f64 * self.gates_per_step as f64 / self.gates.len().max(1) as f64).min(1.0)
    }

    fn start(&mut self, saved: Option<&mut dyn Read>) -> Result<(), SimulationError> {
        let qubits = self.task.program.qubits;
        match saved {
            Some(saved) => self.shard.load(qubits, saved),
            None => Ok(self.shard.backend().init(qubits, 0)?),
        }
    }

    fn step(&mut self, step: u64) -> Result<(), SimulationError> {
        let mut gates = Circuit::new(self.task.program.qubits, 0);
        gates.instructions = self.gates.chunks(self.gates_per_step).nth(step as usize).unwrap_or_default().to_vec();
        self.shard.apply(&gates, self.links)
    }

    fn save(&mut self, file: &mut dyn Write) -> io::Result<()> {
        let mut written = Ok(());
        let mut write = |block: &[Complex64]| {
            if written.is_ok() {
                written = file.write_all(bytemuck::cast_slice(block));
            }
        };
        self.shard.sort().and_then(|()| self.shard.read(&mut write)).map_err(io::Error::other)?;
        written
    }

    fn finish(&mut self) -> Result<Results, SimulationError> {
        let observables = &self.task.settings.observables;
        let products: Vec<_> = observables.iter().flat_map(Observable::products).collect();
        let values =
            if products.is_empty() { Vec::new() } else { self.shard.backend().pauli_expectations(&products)? };
        self.shard.sort()?;
        let counts = self.counts()?;
        let amplitudes = self.amplitudes()?;
        Ok(Results { counts, amplitudes, expectations: expectations(observables, values), ..Results::default() })
    }
}

/// Returns the expectation values of observables, given those of all their products.
pub(super) fn expectations(observables: &[Observable], values: Vec<f64>) -> Vec<Expectation> {
    let mut values = values.into_iter();
    let expectation =
        |own: &Observable| Expectation { observable: own.as_str().to_owned(), value: own.weighted_sum(&mut values) };
    observables.iter().map(expectation).collect()
}
