use icefield_api::ErrorCode;
use icefield_placement::ReplicaId;
use icefield_spec::{Name, Revision, ServiceName};
use serde::{Deserialize, Serialize};

use crate::state::{RolloutSubject, RolloutTarget};

/// The reason why a rollout step or action is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutRejection {
    /// The step does not match the rollout's target revision.
    #[error("the rollout of {subject} targets {}, not {}", .target.short(), .step.short())]
    OtherTarget {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
        /// The rollout's target revision.
        target: Revision,
        /// The revision that the step is for.
        step: Revision,
    },
    /// The rollout has finished.
    #[error("the rollout of {subject} has already finished")]
    Over {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
    },
    /// The rollout has failed.
    #[error("the rollout of {subject} has failed")]
    Failed {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
    },
    /// The rollout no longer waits for the dependencies of its service.
    #[error("the rollout of {service} has already started")]
    Begun {
        /// The service named in the rejected rollout command.
        service: ServiceName,
    },
    /// The rollout is held already.
    #[error("the rollout of {subject} is already on hold")]
    Held {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
    },
    /// A replica that is to get the new revision is not declared.
    #[error("{replica} is not declared")]
    Undeclared {
        /// The replica named in the rejected rollout step.
        replica: ReplicaId,
    },
    /// A daemon runs once per node, so it cannot have surge replicas.
    #[error("{service} is a daemon, which cannot have surge replicas")]
    Daemon {
        /// The service named in the rejected rollout command.
        service: ServiceName,
    },
    /// The step would exceed `max_surge`.
    #[error("{service} allows {max} surge replicas and already has {present}")]
    TooMany {
        /// The service named in the rejected rollout command.
        service: ServiceName,
        /// The maximum number of surge replicas.
        max: u64,
        /// The current number of surge replicas.
        present: u64,
    },
    /// The index of a new surge replica is already in use.
    #[error("{replica} already exists")]
    Exists {
        /// The replica named in the rejected rollout step.
        replica: ReplicaId,
    },
    /// None of the replicas to drop is a surge replica.
    #[error("none of the replicas to remove is a surge replica of {service}")]
    NotAdditional {
        /// The service named in the rejected rollout command.
        service: ServiceName,
    },
    /// A blue/green rollout switches only when it has all new replicas.
    #[error("cannot switch traffic yet: {service} has {present} of {replicas} new replicas")]
    Incomplete {
        /// The service named in the rejected rollout command.
        service: ServiceName,
        /// The number of new replicas.
        present: u64,
        /// The number of replicas that the service declares.
        replicas: u32,
    },
    /// There is no rollout to pause, resume or promote.
    #[error("no rollout of {subject} is in progress")]
    NotInProgress {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
    },
    /// The rollout is not awaiting promotion.
    #[error("the rollout of {subject} is not awaiting promotion")]
    NotHeld {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
    },
    /// A rollout in progress cannot be retried.
    #[error("the rollout of {subject} is in progress")]
    InProgress {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
    },
    /// The last rollout has neither failed nor was it undone.
    #[error("{subject} is up to date; nothing to retry")]
    NothingToRetry {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
    },
    /// The rollout is being undone.
    #[error("{subject} is already rolling back")]
    RollingBack {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
    },
    /// The service is already at the rollback target.
    #[error("{service} is already at {}", .revision.short())]
    AlreadyAt {
        /// The service named in the rejected rollout command.
        service: ServiceName,
        /// The requested rollback revision.
        revision: Revision,
    },
    /// The service cannot roll back to this revision, because its unit is not kept.
    #[error("revision {} of {service} is not retained; {}", .revision.short(), rollback_targets(.kept))]
    NotKept {
        /// The service named in the rejected rollout command.
        service: ServiceName,
        /// The requested rollback revision.
        revision: Revision,
        /// The revisions that it can roll back to, newest first.
        kept: Vec<Revision>,
    },
    /// The service or base rolled back to its last good version after a rollout had failed.
    #[error("{subject} is already at its last good {} {}; apply another one", .current.noun(), .current.short())]
    AtLastGood {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
        /// The current service revision or NixOS system.
        current: RolloutTarget,
    },
    /// There is no earlier known-good version.
    #[error("no good {} of {subject} before {} to roll back to", .current.noun(), .current.short())]
    NoRollbackTarget {
        /// The service or base (shared NixOS configuration) being rolled out.
        subject: RolloutSubject,
        /// The current service revision or NixOS system.
        current: RolloutTarget,
    },
    /// The version to roll back to can be chosen for services only.
    #[error("base {base} can only roll back to its last good system")]
    ChosenSystem {
        /// The base named in the rejected rollout command.
        base: Name,
    },
    /// Only services can be restarted.
    #[error("{base} is a base, and only services can be restarted")]
    RestartedBase {
        /// The base named in the rejected rollout command.
        base: Name,
    },
}

impl RolloutRejection {
    /// Returns the API error code.
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            Self::Daemon { .. } | Self::ChosenSystem { .. } | Self::RestartedBase { .. } => ErrorCode::Unsupported,
            _ => ErrorCode::Conflict,
        }
    }
}

/// Lists the revisions that a service can roll back to.
fn rollback_targets(revisions: &[Revision]) -> String {
    match revisions {
        [] => "there is no revision to roll back to".into(),
        some => format!("available revisions: {}", some.iter().map(Revision::short).collect::<Vec<_>>().join(", ")),
    }
}
