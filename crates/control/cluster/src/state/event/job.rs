use icefield_api::{RunCause, RunOutcome};
use icefield_spec::Revision;
use serde::{Deserialize, Serialize};

use super::reason_suffix;
use crate::count::count;

/// An event in a job's lifecycle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JobEvent {
    /// A run that was due is skipped.
    Skipped {
        /// The reason why the run was skipped.
        reason: String,
    },
    /// A run began.
    Begun {
        /// The run number.
        run: u64,
        /// The trigger of the run.
        cause: RunCause,
        /// The job revision that the run executes.
        revision: Revision,
    },
    /// An attempt failed, and the run may make another one.
    AttemptFailed {
        /// The attempt and the reason.
        reason: String,
        /// The number of attempts that are left.
        left: u32,
    },
    /// A run finished.
    Ended {
        /// The run number.
        run: u64,
        /// The outcome.
        outcome: RunOutcome,
        /// The reason; may be empty.
        reason: String,
    },
}

impl JobEvent {
    pub(super) fn message(&self) -> String {
        match self {
            Self::Skipped { reason } => reason.clone(),
            Self::Begun { run, cause, revision } => {
                let cause = match cause {
                    RunCause::Declared => format!("revision {} was applied", revision.short()),
                    RunCause::Schedule => "scheduled".into(),
                    RunCause::Manual => "triggered manually".into(),
                };
                format!("run {run} started: {cause}")
            }
            Self::AttemptFailed { reason, left } => format!("{reason}; {} left", count((*left).into(), "attempt")),
            Self::Ended { run, outcome, reason } => format!("run {run} {outcome}{}", reason_suffix(reason)),
        }
    }
}
