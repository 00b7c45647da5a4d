//! The simulation of OpenQASM circuits on one replica or on a gang of them. The library `prism-q` does the arithmetic.
//!
//! ```text
//!  FILE.qasm ──qasm/──▶ Program ──+ Settings──▶ Task ──simulation/──▶ Outcome
//!                                                         │      │
//!                                                      gang/   checkpoints
//! ```
//!
//! All replicas of a run get the same [`Task`] and take the same steps in lockstep. Each holds one *shard* of the state vector. If
//! a connection breaks or a replica moves, all give up their states, connect again, and go on from the newest checkpoint of which
//! they have every shard between them. [`Replica`] is that loop.
//!
//! This crate knows no cluster. A replica finds the others in a file of endpoints, and reports its [`RunState`] in a file.

mod checkpoints;
mod gang;
mod noise;
mod observable;
mod outcome;
mod program;
mod qasm;
mod replica;
mod simulation;
mod task;

pub use gang::{Gang, InvalidKey, RunKey};
pub use noise::{InvalidNoise, Noise};
pub use observable::{InvalidObservable, Observable};
pub use outcome::{Amplitude, Expectation, Outcome, Progress, Results, RunState, Stage};
pub use program::{ControlFlow, Program, Register};
pub use qasm::{QasmError, QasmFile};
pub use replica::{Replica, watch};
pub use simulation::{SimulationError, simulate};
pub use task::{Method, Settings, Task, Unsuitable};
