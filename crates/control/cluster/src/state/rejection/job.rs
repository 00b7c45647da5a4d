use icefield_placement::ReplicaId;
use icefield_spec::{Name, Revision, ServiceName};
use serde::{Deserialize, Serialize};

/// The reason why a job command is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum JobRejection {
    /// The job was removed from the spec.
    #[error("job {job} is no longer declared")]
    Undeclared {
        /// The job named in the rejected command.
        job: ServiceName,
    },
    /// Only one run can be in progress.
    #[error("run {run} of job {job} is still in progress")]
    InProgress {
        /// The job named in the rejected command.
        job: ServiceName,
        /// The run number.
        run: u64,
    },
    /// The run is for a revision that is no longer declared.
    #[error("job {job} is at revision {}, not {}", .declared.short(), .revision.short())]
    OtherRevision {
        /// The job named in the rejected command.
        job: ServiceName,
        /// The declared revision.
        declared: Revision,
        /// The revision of the command.
        revision: Revision,
    },
    /// The run has finished, or its last attempt is still active.
    #[error("run {run} of job {job} cannot start another attempt now")]
    NoAttempt {
        /// The job named in the rejected command.
        job: ServiceName,
        /// The run number.
        run: u64,
    },
    /// A node may still run an earlier attempt.
    #[error("{node} may still run {attempt}")]
    Held {
        /// The replica ID of the job attempt.
        attempt: ReplicaId,
        /// The node that may still run the attempt.
        node: Name,
    },
    /// An earlier attempt is still placed.
    #[error("an attempt of job {job} is still placed")]
    StillPlaced {
        /// The job named in the rejected command.
        job: ServiceName,
    },
    /// The attempt has already finished.
    #[error("{attempt} has already finished")]
    AttemptEnded {
        /// The replica ID of the job attempt.
        attempt: ReplicaId,
    },
    /// The run is over.
    #[error("run {run} of job {job} has already finished")]
    RunEnded {
        /// The job named in the rejected command.
        job: ServiceName,
        /// The run number.
        run: u64,
    },
}
