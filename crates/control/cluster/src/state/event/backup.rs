use icefield_api::{BackupFailure, BackupKind, VolumeOwner};
use icefield_plan::{RepositoryId, SnapshotId};
use icefield_spec::{Millis, Name};
use serde::{Deserialize, Serialize};

use crate::state::specs::precondition::format_duration;

/// An event about the backups of an owner's volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the message of each variant describes it and its fields")]
pub enum BackupEvent {
    NewRepository { key: Name, id: RepositoryId },
    RepositoryForgotten { key: Name, id: RepositoryId, target: String },
    Finished { key: Name, kind: BackupKind, failure: Option<BackupFailure> },
    RestoreBegun { from: Option<VolumeOwner> },
    RestoreFailed { failure: BackupFailure },
    Restored { key: Name, node: Name, snapshot: SnapshotId, age: Millis },
}

impl BackupEvent {
    pub(super) fn message(&self) -> String {
        match self {
            Self::NewRepository { key, id } => format!("backups of volume {key:?} go to the new repository {id}"),
            Self::RepositoryForgotten { key, id, target } => format!(
                "too many former repositories: {id} of volume {key:?} is no longer tracked; it remains on {target}, and restic can \
                 read it with the recovery key"
            ),
            Self::Finished { key, kind, failure: None } => format!("{kind} of volume {key:?} succeeded"),
            Self::Finished { key, kind, failure: Some(failure) } => {
                format!("{kind} of volume {key:?} failed: {failure}")
            }
            Self::RestoreBegun { from: None } => "restoring volumes from their backups".into(),
            Self::RestoreBegun { from: Some(from) } => format!("restoring volumes from the backups of {from}"),
            Self::RestoreFailed { failure } => format!("restore aborted, the volumes are unchanged: {failure}"),
            Self::Restored { key, node, snapshot, age } => {
                format!(
                    "volume {key:?} restored on {node} from snapshot {}, taken {} earlier",
                    snapshot.short(),
                    format_duration(*age)
                )
            }
        }
    }
}
