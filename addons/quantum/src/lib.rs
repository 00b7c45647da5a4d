//! The simulation of OpenQASM circuits on one replica or on a gang of them. The library `prism-q` does the arithmetic.
//!
//! ```text
//!  FILE.qasm ──qasm/──▶ Program ──+ Settings──▶ Task ──simulation/──▶ Outcome
//!                                                         │      │
//!                                                      gang/   checkpoints
//! ```
//!
//! All replicas of a run get the same [`Task`] and take the same steps in lockstep. Each holds one *shard* of the state vector. If a
//! connection breaks or a replica moves, all give up their states, connect again, and resume from the newest checkpoint of which they have
//! every shard between them. [`Replica`] is that loop.
//!
//! Only `cli` knows the cluster. A replica finds the others in a file of endpoints, and reports its [`RunState`] in a file.
//!
//! [`Qaoa`] uses the same library as a solver for `icefield cluster rebalance`.
//!
//! # Terms
//!
//! - **run**: one simulation of a quantum circuit: a gang in its own stack. Each replica holds a *shard* of the state vector.
//!
//! # Invariants
//!
//! - Servers never see a circuit but as a secret or a package. It is parsed by the user's command and by the replicas, within
//!   their limits.
//! - All replicas of a run take the same steps. Whatever depends on a replica's clock, disk or CPU is agreed on first.
//! - A checkpoint is deleted only when all replicas have a newer one, with its copy on another node.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod checkpoints;
mod cli;
mod gang;
mod noise;
mod observable;
mod outcome;
mod program;
mod qaoa;
mod qasm;
mod replica;
mod simulation;
mod task;

pub use cli::main;
pub use gang::{Gang, InvalidKey, RunKey};
pub use noise::{InvalidNoise, Noise};
pub use observable::{InvalidObservable, Observable};
pub use outcome::{Amplitude, Expectation, Outcome, Progress, Results, RunState, Stage};
pub use program::{ControlFlow, Program, Register};
pub use qaoa::{Qaoa, QaoaCircuit};
pub use qasm::{QasmError, QasmFile};
pub use replica::{Replica, watch};
pub use simulation::{SimulationError, simulate};
pub use task::{InvalidTask, Method, Settings, Task};
