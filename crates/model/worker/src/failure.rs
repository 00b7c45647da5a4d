use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use rustix::process::Signal;

/// The reason why a worker did not finish its response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WorkerError {
    /// The process could not be started, or its limits could not be set.
    #[error("cannot start the worker process: {0}")]
    NotStarted(String),
    /// The worker exceeded its time limit.
    #[error("timed out")]
    TimedOut,
    /// The worker exceeded its memory limit.
    #[error("memory limit exceeded")]
    OutOfMemory,
    /// The input is nested so deeply that the worker's stack overflowed.
    #[error("nested too deeply")]
    TooDeep,
    /// The response exceeds its size limit.
    #[error("output limit exceeded")]
    TooLong,
    /// The worker was killed externally, perhaps by the OOM killer.
    #[error("the worker process was killed")]
    Killed,
    /// The worker ended in a way that no input should cause.
    #[error("the worker process exited without a response ({status}){}{stderr}", if stderr.is_empty() { "" } else { ": " })]
    Crashed {
        /// The exit status as text.
        status: String,
        /// The first line of the worker's stderr.
        stderr: String,
    },
}

impl WorkerError {
    /// Classifies a process's exit from its status and `stderr`. Returns `None` if it succeeded.
    pub(crate) fn of(status: ExitStatus, stderr: &str) -> Option<Self> {
        if status.success() {
            return None;
        }
        // The standard library prints these texts before it aborts the process.
        if stderr.contains("overflowed its stack") {
            return Some(Self::TooDeep);
        }
        if stderr.contains("memory allocation") || stderr.contains("out of memory") {
            return Some(Self::OutOfMemory);
        }
        let signal = status.signal();
        if signal == Some(Signal::XCPU.as_raw()) {
            return Some(Self::TimedOut);
        }
        if signal == Some(Signal::KILL.as_raw()) {
            return Some(Self::Killed);
        }
        let stderr = stderr.lines().next().unwrap_or_default().to_owned();
        Some(Self::Crashed { status: status.to_string(), stderr })
    }
}
