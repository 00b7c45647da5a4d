use icefield_spec::{SecretVersion, ServiceName};
use serde::{Deserialize, Serialize};

use crate::state::{SecretId, TruncatedList};

/// A change of a secret, or of the key that seals them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SecretEvent {
    /// A secret was created or updated.
    Set {
        /// The name and namespace of the secret.
        id: SecretId,
        /// The number of the new version.
        version: SecretVersion,
        /// The services and jobs that use it from now on.
        now: TruncatedList<ServiceName>,
        /// The jobs that keep the earlier version until the next apply.
        later: TruncatedList<ServiceName>,
    },
    /// A secret was created with a random value.
    Generated {
        /// The name and namespace of the secret.
        id: SecretId,
    },
    /// A secret was removed.
    Removed {
        /// The name and namespace of the secret.
        id: SecretId,
    },
    /// The cluster key was generated.
    KeyCreated,
    /// The cluster key was replaced, because a server that had it was removed.
    KeyReplaced,
    /// A server was granted the cluster key.
    Granted {
        /// The server that received the secrets encryption key.
        server: String,
    },
}

impl SecretEvent {
    pub(super) fn subject(&self) -> String {
        match self {
            Self::Set { id, .. } | Self::Generated { id } | Self::Removed { id } => format!("secret {id}"),
            Self::KeyCreated | Self::KeyReplaced => "secrets encryption key".into(),
            Self::Granted { server } => format!("server {server}"),
        }
    }

    pub(super) fn message(&self) -> String {
        match self {
            Self::Set { version, now, later, .. } => {
                let of = |what: &str, names: &TruncatedList<ServiceName>| match names.is_empty() {
                    true => String::new(),
                    false => format!("; {what} {names}"),
                };
                format!(
                    "set: version {version}{}{}",
                    of("updating", now),
                    of("pending until the next apply for", later)
                )
            }
            Self::Generated { .. } => "generated".into(),
            Self::Removed { .. } => "removed".into(),
            Self::KeyCreated => "created".into(),
            Self::KeyReplaced => "rotated: the recovery key or a server that held it was replaced".into(),
            Self::Granted { .. } => "received the secrets encryption key".into(),
        }
    }
}
