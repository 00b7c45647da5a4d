use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Method;

/// The state of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunState {
    /// Not all replicas are connected.
    Connecting,
    /// The simulation is in progress.
    Running(Progress),
    /// The simulation has its results.
    Done(Box<Outcome>),
    /// The simulation has ended without results, for this reason.
    Failed(String),
}

impl RunState {
    /// True if this is a terminal state.
    pub const fn is_final(&self) -> bool {
        matches!(self, Self::Done(_) | Self::Failed(_))
    }
}

/// The state of a run without its details.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// The simulation has not begun.
    Starting,
    /// In progress, with the completed fraction.
    Running(f64),
    /// The results can be fetched.
    Done,
    /// The run failed, and its error can be fetched.
    Failed,
}

/// The progress of a simulation.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// The fraction of the work that is done, from 0 to 1.
    pub done: f64,
    /// The estimated time remaining, in seconds; `None` until the first step completes.
    pub seconds_left: Option<f64>,
    /// The completed fraction at the latest checkpoint.
    pub saved: Option<f64>,
    /// The fraction of the checkpoint that the simulation resumed from.
    pub resumed: Option<f64>,
    /// True if the last checkpoint could not be written or copied.
    pub checkpoint_failed: bool,
}

/// The results of a simulation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// The number of qubits.
    pub qubits: usize,
    /// The simulation method.
    pub method: Method,
    /// The number of replicas that the state was split over.
    pub replicas: usize,
    /// The RNG seed.
    pub seed: u64,
    /// The number of shots.
    pub shots: u32,
    /// The names of the registers, in the order in which the keys of the counts have them.
    pub registers: Vec<String>,
    /// The simulation's measurement counts, amplitudes and expectation values.
    pub results: Results,
    /// The elapsed time since the last interruption, in seconds.
    pub seconds: f64,
    /// The time that the first replica spent exchanging data or waiting for peers, in seconds.
    pub exchange_seconds: f64,
    /// The bytes that the first replica sent in these exchanges.
    pub exchange_bytes: u64,
    /// The fraction of the work in the checkpoint that the simulation resumed from.
    pub resumed: Option<f64>,
}

/// The measurement counts, amplitudes and expectation values of a simulation.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Results {
    /// The number of shots with each result. A key has the last register first, and the highest bit of each first.
    pub counts: BTreeMap<String, u64>,
    /// The largest amplitudes, in descending order.
    pub amplitudes: Vec<Amplitude>,
    /// The expectation values, in the order of the observables.
    pub expectations: Vec<Expectation>,
    /// True if the method had to truncate the state.
    pub approximate: bool,
    /// A lower bound of the fidelity of a truncated state, if the method has one.
    pub fidelity: Option<f64>,
}

/// The amplitude of a basis state before the measurements.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Amplitude {
    /// The basis state, with the highest qubit first.
    pub state: String,
    /// The real part.
    pub re: f64,
    /// The imaginary part.
    pub im: f64,
}

/// The expectation value of an observable before the measurements.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Expectation {
    /// The observable, as it was written.
    pub observable: String,
    /// The expectation value.
    pub value: f64,
}
