use icefield_spec::ServiceName;
use serde::{Deserialize, Serialize};

use crate::state::{SecretId, TruncatedList};

/// The reason for which a secret or the cluster key is not changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum SecretRejection {
    /// The cluster key was replaced while the value was being sealed.
    #[error("the cluster key that secrets are sealed with has just been replaced; try again")]
    KeyReplaced,
    /// The limit of the number of secrets is reached.
    #[error("there are {limit} secrets already; remove some (`icefield secret rm NAME`)")]
    TooMany {
        /// The limit.
        limit: u64,
    },
    /// Services or jobs use the secret.
    #[error(
        "the secret {id} is used by {users}; apply a file in which they do not name it, or remove it with --force: their replicas \
         cannot be started again then"
    )]
    InUse {
        /// The secret.
        id: SecretId,
        /// The services and jobs that use it.
        users: TruncatedList<ServiceName>,
    },
    /// The secrets, their key or the CAs changed while they were being sealed again.
    #[error("the secrets, their key or the authorities have changed meanwhile")]
    Changed,
}
