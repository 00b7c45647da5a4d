//! The backups of volumes, as users see and request them.

use std::collections::BTreeMap;
use std::fmt;

use icefield_plan::{RecoveryTarget, RepositoryId, VolumeOwner};
use icefield_spec::{Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{BackupFailure, BackupSnapshot, CopyProgress};

/// The backups of volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Backups {
    /// The schema version of the response.
    pub schema: u32,
    /// All volumes in use, and those that are gone but have backups, by owner and key.
    pub volumes: Vec<BackupStatus>,
    /// The restores in progress, and the last finished one of each owner.
    pub restores: Vec<RestoreStatus>,
    /// The repositories with their snapshots; empty unless the request names an owner.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repositories: Vec<BackupRepository>,
    /// The backups of the control plane; absent if it has none, if the request names an owner, and for tenants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<crate::ClusterBackupStatus>,
}

/// The state of one volume's backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    /// The reason why the newest snapshot cannot be restored now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<String>,
    /// The volume's owner. It has no index in a store, whose replicas share their backups.
    pub owner: VolumeOwner,
    /// The volume's key.
    pub key: Name,
    /// True if the volume is needed, but missing on its node or on a node that was removed. In a store, all copies are.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
    /// The cron expression of its backups; absent if none are declared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// A description of the target that was last used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The last good backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest: Option<BackupSnapshot>,
    /// True if a restore or test restore has found the current repository damaged, and no test restore has succeeded since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    /// The tasks that wait or run. Those of a restore are in its [`RestoreStatus`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<BackupTaskStatus>,
    /// The outcome of the last task of each kind.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub outcomes: BTreeMap<BackupKind, BackupOutcome>,
}

/// A kind of task that a user can request for a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum BackupKind {
    /// Reads the list of snapshots from the repositories.
    List,
    /// Takes a snapshot.
    Backup,
    /// Restores the newest snapshot as a test.
    Verify,
}

impl fmt::Display for BackupKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::List => "snapshot listing",
            Self::Backup => "backup",
            Self::Verify => "test restore",
        })
    }
}

/// A task that waits or runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupTaskStatus {
    /// The kind of task.
    pub kind: BackupKind,
    /// The reason why it waits, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// The node that runs it; absent while it waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Name>,
    /// The progress that the node has reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<CopyProgress>,
}

/// The outcome of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupOutcome {
    /// The time when it finished, in Unix milliseconds.
    pub at: Timestamp,
    /// The failure; absent if it succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<BackupFailure>,
}

/// A restic repository. A volume has one for each target that it has had.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRepository {
    /// The repository's ID.
    pub id: RepositoryId,
    /// The volume's owner.
    pub owner: VolumeOwner,
    /// The volume's key.
    pub key: Name,
    /// A description of the target.
    pub target: String,
    /// The snapshots when the repository was last read, newest first.
    pub snapshots: Vec<BackupSnapshot>,
}

/// Names the volumes of a replica, of all replicas of a service, of a job, or a shared volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupSelection {
    /// The owner. Without an index, it stands for all replicas.
    pub owner: VolumeOwner,
}

/// Requests a task for each of an owner's volumes, outside the schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupRequest {
    /// The owner. Without an index, it stands for all replicas.
    pub owner: VolumeOwner,
    /// The kind of task.
    pub kind: BackupKind,
}

/// Replaces the volumes of an owner with new ones from its backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    /// The owner that gets the data. Without an index, it stands for all replicas.
    pub owner: VolumeOwner,
    /// The owner whose backups are read, if it is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<VolumeOwner>,
    /// The ID of a snapshot, or a prefix of it; absent for the newest. Further volumes get the snapshot that is closest in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// The point in time. Each volume gets its last snapshot before it, and PostgreSQL also the WAL up to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<RecoveryTarget>,
    /// The node to restore on. By default it is the owner's node or, if that is unavailable, the scheduler's choice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Name>,
}

/// The preview of a feasible restore, based on the snapshots that were last listed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestorePreview {
    /// The schema version of the response.
    pub schema: u32,
    /// The volumes that would be written.
    pub volumes: Vec<RestoredVolume>,
    /// The owners and keys of volumes without a backup that would start empty, because they are missing or on another node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub emptied: Vec<(VolumeOwner, Name)>,
    /// The owners and keys of volumes without a backup that would keep their current data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unchanged: Vec<(VolumeOwner, Name)>,
}

/// A volume that a restore writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoredVolume {
    /// The volume's owner.
    pub owner: VolumeOwner,
    /// The volume's key.
    pub key: Name,
    /// The node that gets it.
    pub node: Name,
    /// The snapshot; absent until the repository has been read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<BackupSnapshot>,
    /// The progress that the node has reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<CopyProgress>,
}

/// A restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreStatus {
    /// The owner that the request has named.
    pub owner: VolumeOwner,
    /// The time when it began, in Unix milliseconds.
    pub since: Timestamp,
    /// The phase that it has reached.
    pub phase: RestorePhase,
    /// The volumes that it writes.
    pub volumes: Vec<RestoredVolume>,
}

impl RestoreStatus {
    /// Returns true if the restore writes volumes of `owner`.
    pub fn involves(&self, owner: &VolumeOwner) -> bool {
        self.volumes.iter().any(|volume| volume.owner.overlaps(owner))
    }
}

/// The phase of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RestorePhase {
    /// The repositories are read to find the snapshots.
    Listing,
    /// The new volumes are written, while the replicas keep running on the previous ones.
    Downloading,
    /// The replicas are being stopped.
    Stopping,
    /// The replicas start on the new volumes, and the previous ones are orphaned.
    Done,
    /// The restore has failed or was cancelled. The replicas keep their previous volumes.
    Failed(BackupFailure),
}

impl RestorePhase {
    /// Returns true if the restore has succeeded or failed.
    pub const fn is_finished(&self) -> bool {
        matches!(self, Self::Done | Self::Failed(_))
    }
}
