//! The inputs of a replica's state machine.

use std::time::Duration;

use icefield_api::Exit;
use icefield_plan::Incarnation;
use icefield_spec::{Health, Millis};

use super::{CheckKind, CheckResult};

/// The state in which a starting agent finds a replica.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum InitialState {
    /// The replica runs.
    Running {
        incarnation: Incarnation,
        grace: Millis,
        drain: Millis,
        restarts: u32,
        /// The number of consecutive failures before this process.
        failures: u32,
        pid: u32,
        ran_for: Duration,
        was_healthy: bool,
        once: bool,
    },
    /// The replica is being started.
    Starting { incarnation: Incarnation, grace: Millis, drain: Millis, restarts: u32, failures: u32 },
    /// Its process exited while the agent was down. `once` is true for a job, which must not be restarted.
    Exited { incarnation: Incarnation, restarts: u32, failures: u32, exit_reason: String, exit: Exit, once: bool },
    /// The machine has rebooted since the process of this service's replica was started.
    Rebooted { incarnation: Incarnation, restarts: u32, exit_reason: String },
    /// Only the directory of the replica exists, without usable records.
    NoRecord,
}

/// An event of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum Event {
    /// The replica runs.
    Started { pid: u32 },
    /// No process could be started. `retry` is true if a later attempt may work.
    NotStarted { message: String, retry: bool },
    /// The program is missing, or is not executable. Attempts go on, because someone may install it.
    Unexecutable { message: String },
    /// Its process and all descendants have exited.
    Exited { exit_reason: String, exit: Exit },
    /// A health check has completed.
    Checked { kind: CheckKind, result: CheckResult, health: Health },
}
