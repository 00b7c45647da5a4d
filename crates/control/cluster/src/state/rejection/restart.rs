use icefield_placement::ReplicaId;
use icefield_spec::ServiceName;
use serde::{Deserialize, Serialize};

/// The reason why a service or a replica is not restarted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum RestartRejection {
    /// The service is scaled to zero.
    #[error("{service} has no replicas; scale it up with `icefield service scale {service} N`")]
    NoReplicas {
        /// The service that could not be restarted.
        service: ServiceName,
    },
    /// No replica of the service is on a node.
    #[error("no replica of {service} is placed, so there is nothing to restart")]
    NonePlaced {
        /// The service that could not be restarted.
        service: ServiceName,
    },
    /// The replica is unplaced.
    #[error("{replica} is not placed, so there is nothing to restart")]
    NotPlaced {
        /// The replica that could not be restarted.
        replica: ReplicaId,
    },
    /// The service was removed from the spec.
    #[error("{service} is no longer declared; its replicas are stopping")]
    Undeclared {
        /// The service that could not be restarted.
        service: ServiceName,
    },
    /// The service is being restarted.
    #[error("{service} is already restarting; `icefield rollout status {service}` shows the progress")]
    InProgress {
        /// The service that could not be restarted.
        service: ServiceName,
    },
    /// The last rollout has failed and was not undone.
    #[error(
        "the last rollout of {service} has failed; `icefield rollout retry {service}` tries it again, \
         `icefield service restart {service}/0` restarts one replica at once"
    )]
    RolloutFailed {
        /// The service that could not be restarted.
        service: ServiceName,
    },
    /// A rollout is paused.
    #[error(
        "a rollout of {service} is paused; `icefield rollout resume {service}` continues it, \
         `icefield service restart {service}/0` restarts one replica at once"
    )]
    RolloutPaused {
        /// The service that could not be restarted.
        service: ServiceName,
    },
    /// A rollout is baking or awaiting promotion.
    #[error(
        "a rollout of {service} is baking or awaiting promotion; `icefield service restart {service}/0` restarts one replica at once"
    )]
    RolloutHeld {
        /// The service that could not be restarted.
        service: ServiceName,
    },
    /// A rollout is replacing the replicas anyway.
    #[error(
        "a rollout of {service} is in progress and replaces its replicas anyway; `icefield service restart {service}/0` restarts \
         one replica at once"
    )]
    RollingOut {
        /// The service that could not be restarted.
        service: ServiceName,
    },
}
