use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, SecretName};

/// The storage for backups. Each repository is a directory in it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum BackupTarget {
    /// The disk of another node.
    Node {
        /// The node. Without it, the cluster chooses one and keeps to it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<Name>,
    },
    /// A bucket of an S3-compatible store.
    S3 {
        /// The endpoint, the bucket and an optional prefix, without a trailing slash: `https://s3.example.com/bucket/prefix`.
        url: String,
        /// The secret with the access key ID.
        access_key: SecretName,
        /// The secret with the secret access key.
        secret_key: SecretName,
        /// The bucket's region, if the store needs it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        region: Option<String>,
    },
    /// A directory on an SFTP server.
    Sftp {
        /// The user to log in as.
        user: String,
        /// The server's name or IP address, without brackets.
        host: String,
        /// The server's port.
        port: u16,
        /// The directory: absolute, or relative to the user's home.
        path: String,
        /// The secret with the user's private key, which has no passphrase.
        private_key: SecretName,
        /// The server's public key: `ssh-ed25519 AAAA…`.
        host_key: String,
    },
    /// A directory that is mounted on the servers. Volumes in a namespace cannot name one.
    Directory {
        /// The absolute path.
        path: String,
    },
}

impl BackupTarget {
    /// Returns the names of the secrets with the target's credentials.
    pub fn secret_names(&self) -> Vec<&SecretName> {
        match self {
            Self::S3 { access_key, secret_key, .. } => vec![access_key, secret_key],
            Self::Sftp { private_key, .. } => vec![private_key],
            Self::Node { .. } | Self::Directory { .. } => Vec::new(),
        }
    }
}

impl fmt::Display for BackupTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node { node: Some(node) } => write!(f, "node {node}"),
            Self::Node { node: None } => f.write_str("another node"),
            Self::S3 { url, .. } => write!(f, "s3:{url}"),
            Self::Sftp { user, host, path, .. } if host.contains(':') => write!(f, "sftp:{user}@[{host}]:{path}"),
            Self::Sftp { user, host, path, .. } => write!(f, "sftp:{user}@{host}:{path}"),
            Self::Directory { path } => f.write_str(path),
        }
    }
}
