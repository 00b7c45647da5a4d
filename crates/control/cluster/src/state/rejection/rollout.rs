use icefield_api::ErrorCode;
use icefield_placement::ReplicaId;
use icefield_spec::{Name, Revision, ServiceName};
use serde::{Deserialize, Serialize};

use crate::state::{RolloutSubject, RolloutTarget};

/// The reason for which a rollout does not take a step, or is not steered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutRejection {
    /// The step is for another revision than the rollout leads to.
    #[error("{subject} goes to {}, not to {}", .target.short(), .step.short())]
    OtherTarget {
        /// The service or base.
        subject: RolloutSubject,
        /// The revision that the rollout leads to.
        target: Revision,
        /// The revision that the step is for.
        step: Revision,
    },
    /// The rollout has ended.
    #[error("the rollout of {subject} is over")]
    Over {
        /// The service or base.
        subject: RolloutSubject,
    },
    /// The rollout has failed.
    #[error("the rollout of {subject} has failed")]
    Failed {
        /// The service or base.
        subject: RolloutSubject,
    },
    /// The rollout no longer waits for the dependencies of its service.
    #[error("the rollout of {service} has begun already")]
    Begun {
        /// The service.
        service: ServiceName,
    },
    /// The rollout is held already.
    #[error("the rollout of {subject} is held already")]
    Held {
        /// The service or base.
        subject: RolloutSubject,
    },
    /// A replica that is to get the new revision is not declared.
    #[error("{replica} is not declared")]
    Undeclared {
        /// The replica.
        replica: ReplicaId,
    },
    /// A daemon runs once on each node, so it has no additional replicas during a rollout.
    #[error("{service} is a daemon, which cannot have additional replicas")]
    Daemon {
        /// The service.
        service: ServiceName,
    },
    /// There would be more additional replicas than `max_surge` allows.
    #[error("{service} may have {max} additional replicas, and has {present}")]
    TooMany {
        /// The service.
        service: ServiceName,
        /// The limit.
        max: u64,
        /// The number of additional replicas that it has.
        present: u64,
    },
    /// An additional replica has the index of one that exists.
    #[error("{replica} exists already")]
    Exists {
        /// The replica.
        replica: ReplicaId,
    },
    /// None of the replicas that are to be dropped is an additional one.
    #[error("none of these is an additional replica of {service}")]
    NotAdditional {
        /// The service.
        service: ServiceName,
    },
    /// A blue/green rollout switches only when it has all new replicas.
    #[error("{service} has {present} of {replicas} new replicas")]
    Incomplete {
        /// The service.
        service: ServiceName,
        /// The number of new replicas.
        present: u64,
        /// The number of replicas that the service declares.
        replicas: u32,
    },
    /// There is no rollout that could be paused, resumed or confirmed.
    #[error("no rollout of {subject} is under way")]
    NotInProgress {
        /// The service or base.
        subject: RolloutSubject,
    },
    /// The rollout waits for no confirmation.
    #[error("the rollout of {subject} does not wait for anyone to confirm")]
    NotHeld {
        /// The service or base.
        subject: RolloutSubject,
    },
    /// A rollout that is under way cannot be retried.
    #[error("the rollout of {subject} is under way")]
    InProgress {
        /// The service or base.
        subject: RolloutSubject,
    },
    /// The last rollout has neither failed nor was it undone.
    #[error("{subject} is as declared; there is nothing to try again")]
    NothingToRetry {
        /// The service or base.
        subject: RolloutSubject,
    },
    /// The rollout is being undone.
    #[error("{subject} is going back already")]
    RollingBack {
        /// The service or base.
        subject: RolloutSubject,
    },
    /// The service has the revision that it is to go back to.
    #[error("{service} is at {} already", .revision.short())]
    AlreadyAt {
        /// The service.
        service: ServiceName,
        /// The revision.
        revision: Revision,
    },
    /// The service cannot go back to this revision, because its unit is not kept.
    #[error("the revision {} of {service} is not kept; {}", .revision.short(), rollback_targets(.kept))]
    NotKept {
        /// The service.
        service: ServiceName,
        /// The revision.
        revision: Revision,
        /// The revisions that it can go back to, newest first.
        kept: Vec<Revision>,
    },
    /// The service or base went back to its last good version after a rollout had failed.
    #[error("{subject} is at its last good {} {} already; apply another one", .current.noun(), .current.short())]
    AtLastGood {
        /// The service or base.
        subject: RolloutSubject,
        /// Its version.
        current: RolloutTarget,
    },
    /// There is no earlier version that was proven to work.
    #[error("there is no good {} of {subject} before {} to go back to", .current.noun(), .current.short())]
    NoRollbackTarget {
        /// The service or base.
        subject: RolloutSubject,
        /// Its version.
        current: RolloutTarget,
    },
    /// The version to go back to can be chosen for services only.
    #[error("base {base} goes back to its last good system only")]
    ChosenSystem {
        /// The base.
        base: Name,
    },
    /// Only services can be restarted.
    #[error("{base} is a base, and only services can be restarted")]
    RestartedBase {
        /// The base.
        base: Name,
    },
}

impl RolloutRejection {
    /// Returns the kind of error that a client is told.
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            Self::Daemon { .. } | Self::ChosenSystem { .. } | Self::RestartedBase { .. } => ErrorCode::Unsupported,
            _ => ErrorCode::Conflict,
        }
    }
}

/// Lists the revisions that a service can go back to.
fn rollback_targets(revisions: &[Revision]) -> String {
    match revisions {
        [] => "no revision is kept to go back to".into(),
        some => format!("kept are {}", some.iter().map(Revision::short).collect::<Vec<_>>().join(", ")),
    }
}
