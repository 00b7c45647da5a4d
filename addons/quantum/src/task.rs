use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{ControlFlow, Noise, Observable, Program};

/// The representation of the quantum state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Method {
    /// All 2^n amplitudes. Only this can be split over replicas.
    Statevector,
    /// A stabilizer tableau, for Clifford gates.
    Clifford,
    /// A matrix product state, for little entanglement. It is approximate beyond its bond dimension.
    Mps,
    /// A tensor network, for shallow circuits.
    TensorNetwork,
    /// The amplitudes that are not zero, for circuits with few of them.
    Sparse,
    /// All 4^n entries of the density matrix, for exact noise.
    DensityMatrix,
}

impl Method {
    /// All simulation methods.
    pub const ALL: [Self; 6] =
        [Self::Statevector, Self::Clifford, Self::Mps, Self::TensorNetwork, Self::Sparse, Self::DensityMatrix];

    /// Returns the method's name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Statevector => "statevector",
            Self::Clifford => "clifford",
            Self::Mps => "mps",
            Self::TensorNetwork => "tensor-network",
            Self::Sparse => "sparse",
            Self::DensityMatrix => "density-matrix",
        }
    }
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The simulation options and requested outputs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// The method; `None` for the cheapest exact one of `clifford`, `statevector` and `density-matrix`.
    pub method: Option<Method>,
    /// The number of shots.
    pub shots: u32,
    /// The seed of all random choices.
    pub seed: u64,
    /// The number of the largest amplitudes to report.
    pub amplitudes: u32,
    /// The observables whose expectation values are reported.
    pub observables: Vec<Observable>,
    /// The noise model.
    pub noise: Option<Noise>,
    /// The largest bond dimension of a matrix product state.
    pub bond_dimension: u32,
    /// The state memory budget in bytes, for methods whose usage is unpredictable.
    pub memory: u64,
    /// The time between checkpoints.
    pub checkpoint: Duration,
    /// The simulation timeout.
    pub timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            method: None,
            shots: 1024,
            seed: 0,
            amplitudes: 0,
            observables: Vec::new(),
            noise: None,
            bond_dimension: 64,
            memory: 512 << 20,
            checkpoint: Duration::from_secs(60),
            timeout: Duration::from_secs(3600),
        }
    }
}

/// A program with validated settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Task {
    pub(crate) program: Program,
    pub(crate) settings: Settings,
    pub(crate) method: Method,
}

/// The reason why settings are incompatible with a program.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTask {
    /// The program has no single final state.
    #[error(
        "amplitudes and expectation values need a circuit whose measurements come last; this one gives only counts"
    )]
    NoFinalState,
    /// Amplitudes were requested with noise or an unsupported method.
    #[error("amplitudes need the method statevector, and no noise")]
    NoAmplitudes,
    /// The method does not support expectation values with noise.
    #[error("expectation values with noise need the method density-matrix")]
    NoisyExpectation,
    /// The Clifford method was requested with unsupported gates or noise.
    #[error("the method clifford needs Clifford gates, such as h, s and cx, and no damping or dephasing")]
    NotClifford,
    /// An observable names a qubit that does not exist.
    #[error("{observable:?} names qubit {qubit}, but the circuit has only the qubits 0 to {last}")]
    NoSuchQubit {
        /// The observable that names the missing qubit.
        observable: String,
        /// The out-of-range qubit index.
        qubit: usize,
        /// The highest valid qubit index.
        last: usize,
    },
    /// The counts could be too large.
    #[error("the counts could exceed {limit} MiB; this circuit can have {0} shots", limit = MAX_COUNTS >> 20)]
    TooManyShots(u64),
}

/// The maximum number of bytes of counts as text.
const MAX_COUNTS: u64 = 32 << 20;

/// The size of an amplitude in bytes.
const AMPLITUDE_BYTES: u128 = 16;

/// The minimum number of qubits within a shard, as the library demands.
const MIN_LOCAL_QUBITS: usize = 10;

impl Task {
    /// The name of the file in which replicas get their task.
    pub const FILE: &str = "task.json";
    /// The maximum number of shots.
    pub const MAX_SHOTS: u32 = 10_000_000;
    /// The maximum number of amplitudes that are reported.
    pub const MAX_AMPLITUDES: u32 = 1 << 16;
    /// The maximum number of replicas that a state is split over.
    pub const MAX_REPLICAS: u32 = 256;

    /// Selects the simulation method, and validates the settings against it.
    ///
    /// # Errors
    /// The settings are incompatible with the program or the method.
    pub fn new(program: Program, settings: Settings) -> Result<Self, InvalidTask> {
        let has_observables = !settings.observables.is_empty();
        let is_clifford = program.is_clifford && settings.noise.is_none_or(|noise| noise.is_pauli());
        let method = match settings.method {
            Some(method) => method,
            None if settings.amplitudes > 0 => Method::Statevector,
            None if has_observables && settings.noise.is_some() => Method::DensityMatrix,
            None if is_clifford => Method::Clifford,
            None => Method::Statevector,
        };
        if program.flow != ControlFlow::Unitary && (has_observables || settings.amplitudes > 0) {
            return Err(InvalidTask::NoFinalState);
        }
        if settings.amplitudes > 0 && (method != Method::Statevector || settings.noise.is_some()) {
            return Err(InvalidTask::NoAmplitudes);
        }
        if has_observables && settings.noise.is_some() && method != Method::DensityMatrix {
            return Err(InvalidTask::NoisyExpectation);
        }
        if method == Method::Clifford && !is_clifford {
            return Err(InvalidTask::NotClifford);
        }
        for observable in &settings.observables {
            if let Some(qubit) = observable.highest_qubit().filter(|qubit| *qubit >= program.qubits) {
                let observable = observable.as_str().to_owned();
                return Err(InvalidTask::NoSuchQubit { observable, qubit, last: program.qubits - 1 });
            }
        }
        let task = Self { program, settings, method };
        let (results, bytes) = task.size_of_counts();
        match results * bytes > MAX_COUNTS {
            true => Err(InvalidTask::TooManyShots(MAX_COUNTS / bytes)),
            false => Ok(task),
        }
    }

    /// Returns the quantum program to simulate.
    pub const fn program(&self) -> &Program {
        &self.program
    }

    /// Returns the simulation settings.
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the simulation method.
    pub const fn method(&self) -> Method {
        self.method
    }

    /// True if all shots are drawn from one final state vector.
    pub(crate) fn has_one_vector(&self) -> bool {
        self.method == Method::Statevector && self.program.flow == ControlFlow::Unitary && self.settings.noise.is_none()
    }

    /// Returns the numbers of replicas that the task could run on if it had `qubits` qubits, in ascending order.
    pub fn replica_counts(&self, qubits: usize) -> impl Iterator<Item = u32> + use<> {
        let splits = self.method == Method::Statevector && self.program.flow != ControlFlow::Dynamic;
        let most = if splits { qubits.saturating_sub(MIN_LOCAL_QUBITS) } else { 0 };
        (0..=most.min(Self::MAX_REPLICAS.ilog2() as usize)).map(|split| 1 << split)
    }

    /// Returns the bytes that each of `replicas` replicas would need if the task had `qubits` qubits. Saturates at `u128::MAX`.
    pub fn memory(&self, qubits: usize, replicas: u32) -> u128 {
        /// The program itself, its threads, and the buffers of exchanges.
        const BASE_MEMORY_BYTES: u64 = 96 << 20;
        /// The syntax tree of an operation, and its copies before and after fusion.
        const BYTES_PER_OPERATION: u64 = 1024;
        let (results, bytes) = self.size_of_counts();
        let counts = 4 * results * (bytes + 64) + 32 * u64::from(self.settings.shots);
        let program = 4 * self.program.len() as u64 + BYTES_PER_OPERATION * self.program.operations as u64;
        self.state_memory(qubits, replicas).saturating_add(u128::from(BASE_MEMORY_BYTES + counts + program))
    }

    /// Returns the part of [`Self::memory`] that holds quantum states.
    pub fn state_memory(&self, qubits: usize, replicas: u32) -> u128 {
        let amplitudes = |qubits: usize| if qubits < 120 { AMPLITUDE_BYTES << qubits } else { u128::MAX };
        let shard = amplitudes(qubits.saturating_sub(replicas.ilog2() as usize));
        match self.method {
            // The library makes a table of probabilities, half as large as the shard, when it puts the qubits in order.
            Method::Statevector if replicas > 1 => shard.saturating_add(shard / 2),
            Method::Statevector if self.has_one_vector() => shard,
            // Shots share the state up to their first difference, and small states run on all CPUs.
            Method::Statevector => shard.saturating_mul(4).max(64 << 20),
            Method::DensityMatrix => amplitudes(2 * qubits).saturating_mul(3),
            Method::Clifford => 8 * (qubits as u128).pow(2) + (32 << 20),
            Method::Mps | Method::TensorNetwork | Method::Sparse => self.settings.memory.into(),
        }
    }

    /// Returns the largest number of different results, and the bytes of each as text.
    fn size_of_counts(&self) -> (u64, u64) {
        let bits: usize = self.program.registers.iter().map(|register| register.width).sum();
        let results = u64::from(self.settings.shots).min(1 << bits.min(32));
        (results, (bits + self.program.registers.len() + 12) as u64)
    }
}
