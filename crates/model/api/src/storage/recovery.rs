//! Disaster recovery: the recovery key, the credentials of repositories, and the backups of the control plane.

use std::collections::BTreeMap;

use icefield_spec::{BackupTarget, SecretName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Line, SecretValue};

/// The key that opens all backups of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExportedRecoveryKey {
    /// The schema version.
    pub schema: u32,
    /// The text of the key's file.
    pub key: SecretValue,
}

/// The credentials for one restic repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepositoryCredentials {
    /// The schema version of the response.
    pub schema: u32,
    /// The repository's URL for restic; on a node, its path in the agent's data directory.
    pub repository: String,
    /// The storage that the repository is in.
    pub target: BackupTarget,
    /// The repository's password.
    pub password: SecretValue,
    /// The secrets that the repository's target names. Only admins get them.
    pub secrets: BTreeMap<SecretName, SecretValue>,
}

/// The credentials that a node gets for a backup task. Those of the target stay on the servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskCredentials {
    /// The schema version of the response.
    pub schema: u32,
    /// The repository's password.
    pub password: SecretValue,
}

/// The path at which an agent serves the repositories on its node to the servers. A repository's ID follows.
pub const SERVER_REPOSITORIES_PATH: &str = "/v1/stored-backups/";

/// A task of the leader on the repository of the control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ClusterBackupKind {
    /// Takes a snapshot.
    Backup,
    /// Restores the newest snapshot as a test.
    Verify,
}

/// The state of the control plane's backups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterBackupStatus {
    /// A description of the target.
    pub target: String,
    /// The time when the target was declared, in Unix milliseconds.
    pub since: Timestamp,
    /// The last good backup.
    pub latest: Option<ClusterSnapshot>,
    /// The backups.
    pub backup: ClusterBackupRuns,
    /// The test restores.
    pub verify: ClusterBackupRuns,
}

/// A backup of the control plane.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterSnapshot {
    /// The ID of restic's snapshot.
    pub id: String,
    /// The time up to which it has all changes, in Unix milliseconds.
    pub time: Timestamp,
    /// The size of the state and the packages, in bytes.
    pub bytes: u64,
    /// The number of packages that its state names, but that no server had. Those of former revisions do not count.
    pub missing_packages: u64,
}

/// The runs of one [`ClusterBackupKind`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterBackupRuns {
    /// The number of requests by users so far.
    pub requested: u64,
    /// The number of those that were made before the last finished run began.
    pub served: u64,
    /// The time when the last run finished, in Unix milliseconds.
    pub finished: Option<Timestamp>,
    /// The error of the last run; absent if it succeeded.
    pub error: Option<Line>,
    /// The number of consecutive failures.
    pub failures: u32,
}

impl ClusterBackupStatus {
    /// Returns the runs of one kind.
    pub const fn runs(&self, kind: ClusterBackupKind) -> &ClusterBackupRuns {
        match kind {
            ClusterBackupKind::Backup => &self.backup,
            ClusterBackupKind::Verify => &self.verify,
        }
    }
}
