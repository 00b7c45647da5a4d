use std::collections::BTreeMap;
use std::iter;
use std::path::PathBuf;
use std::process::Command;

use icefield_worker::{WorkerError, WorkerOutput, run_worker};
use serde::{Deserialize, Serialize};

use crate::failure::out_of_memory;
use crate::worker::STACK;
use crate::{Diagnostic, Evaluation, Limits, TeamContext};

/// A worker's input: the file to evaluate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// The directory that files are read from.
    pub directory: PathBuf,
    /// The path of `directory` in its repository, to which the worker is confined. If empty, it is confined to `directory`.
    pub subdirectory: String,
    /// The path of the root file, relative to `directory`.
    pub root: String,
    /// Contents that take precedence over the files in `directory`, by relative path: generated files and unsaved buffers.
    pub overlay: BTreeMap<String, String>,
    /// The values for `var()`.
    pub vars: BTreeMap<String, String>,
    /// The limits of the evaluation.
    pub limits: Limits,
    /// The team context, if the file is a team's stack.
    pub team: Option<TeamContext>,
}

/// The largest response of a worker, in bytes.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// Evaluates `request` in a separate process. `worker` is a command that calls [`crate::worker_main`] with its stdin and stdout. This
/// function returns soon after `limits.time` at the latest, whatever the file does. If a limit ended the worker, a diagnostic says which
/// one.
pub fn evaluate_isolated(worker: Command, request: &Request) -> Evaluation {
    let Limits { memory, time, .. } = request.limits;
    let limits =
        icefield_worker::Limits { memory: memory.saturating_add(STACK as u64), time, max_output: MAX_RESPONSE_BYTES };
    let WorkerOutput { output, result } = run_worker(worker, iter::once(request), &limits);
    let unreadable = || WorkerError::Crashed { status: "exit status: 0".into(), stderr: String::new() };
    let evaluation = result.and_then(|()| serde_json::from_slice(&output).map_err(|_| unreadable()));
    evaluation.unwrap_or_else(|failure| Evaluation::failed(&request.root, explain(&failure, &request.limits)))
}

/// Converts a worker failure into a diagnostic for the file's author.
fn explain(failure: &WorkerError, limits: &Limits) -> Diagnostic {
    let (message, help) = match failure {
        WorkerError::OutOfMemory => return out_of_memory(limits.memory),
        WorkerError::NotStarted(error) => {
            return Diagnostic::error(format!("cannot start the evaluation worker: {error}"));
        }
        WorkerError::TimedOut => (
            format!("the evaluation timed out after {} s", limits.time.as_secs_f64()),
            "check for a runaway loop, or a huge range or string",
        ),
        WorkerError::TooDeep => (
            "the file nests too deeply to be evaluated".into(),
            "split expressions with thousands of operators or brackets into variables",
        ),
        WorkerError::TooLong => (
            format!("the spec is larger than {} MiB", MAX_RESPONSE_BYTES >> 20),
            "declare identical machines as one pool",
        ),
        WorkerError::Killed => {
            ("the evaluation was killed".into(), "check whether a user or the OOM killer sent the signal")
        }
        WorkerError::Crashed { .. } => {
            (format!("the evaluation failed: {failure}"), "this is a bug in Icefield; please report it with the file")
        }
    };
    Diagnostic::error(message).with_help(help)
}
