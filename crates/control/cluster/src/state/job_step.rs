use icefield_api::RunCause;
use icefield_spec::{Millis, ReplicaIndex, Revision, Timestamp};
use serde::{Deserialize, Serialize};

/// A step of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum JobStep {
    /// Sets the time of the next scheduled run.
    Next {
        /// The time.
        due: Timestamp,
        /// The reason for which a run that was due is skipped; `None` if none was.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        skips: Option<String>,
    },
    /// Begins a run.
    Start {
        /// The cause.
        cause: RunCause,
        /// The revision of the run. The step is refused if another one is declared by now.
        revision: Revision,
        /// The time of the next scheduled run; `None` if this one was not scheduled.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        next: Option<Timestamp>,
    },
    /// Begins an attempt of the run under way. The step is refused while a node may still run an earlier one.
    Attempt {
        /// The number of the run.
        run: u64,
    },
    /// Records the end of an attempt, as its node has reported it.
    Ended {
        /// The attempt.
        index: ReplicaIndex,
        /// True if it succeeded.
        succeeded: bool,
        /// The exit code, if it had one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        exit_code: Option<i32>,
        /// The time that it ran for.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        took: Option<Millis>,
        /// A message about its end.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        message: Option<String>,
    },
    /// Stops the run under way and its attempt, for a user.
    Cancel {
        /// The number of the run.
        run: u64,
    },
    /// Fails the run under way and ends its attempt.
    Fail {
        /// The number of the run.
        run: u64,
        /// The reason.
        reason: String,
    },
}
