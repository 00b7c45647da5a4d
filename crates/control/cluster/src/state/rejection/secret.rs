use icefield_spec::ServiceName;
use serde::{Deserialize, Serialize};

use crate::state::{SecretId, TruncatedList};

/// The reason why a secret or the cluster key is not changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum SecretRejection {
    /// The cluster key was replaced while the value was being sealed.
    #[error("the secrets encryption key was just rotated; try again")]
    KeyReplaced,
    /// The maximum number of secrets has been reached.
    #[error("limit of {limit} secrets reached; remove some (`icefield secret remove NAME`)")]
    TooMany {
        /// The maximum number of secrets.
        limit: u64,
    },
    /// Services or jobs use the secret.
    #[error(
        "secret {id} is used by {users}; apply a spec that no longer references it, or remove it with --force, after which their \
         replicas cannot restart"
    )]
    InUse {
        /// The secret.
        id: SecretId,
        /// The services and jobs that use it.
        users: TruncatedList<ServiceName>,
    },
    /// A backup target uses the secret.
    #[error(
        "secret {0} is used by a backup target; apply a spec that no longer references it, or remove it with --force, after which \
         backups and restores fail"
    )]
    UsedByBackups(SecretId),
    /// The secrets, their key or the CAs changed while they were being sealed again.
    #[error("conflict: the secrets, their encryption key or the CAs changed concurrently")]
    Changed,
}
