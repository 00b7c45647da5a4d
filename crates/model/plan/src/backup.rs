//! Backup tasks, and the repositories that a node stores for others.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use icefield_spec::{Dump, Name, Revision, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ReplicaId;
use crate::{VolumeId, VolumeOwner};

/// An error from parsing the ID of a repository, task, standby or snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid ID: expected {0}")]
pub struct InvalidBackupId(&'static str);

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

macro_rules! derived_id {
    ($(#[doc = $doc:literal])+ $name:ident, $prefix:literal) => {
        $(#[doc = $doc])+
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
        #[serde(try_from = "String", into = "String")]
        #[schemars(with = "String")]
        pub struct $name(u64);

        impl $name {
            /// Derives an ID from a value that no other one is created with.
            pub fn derive(unique: &impl Serialize) -> Self {
                let hash = Revision::of(unique).to_string();
                let digits = hash.chars().filter_map(|digit| digit.to_digit(16)).take(16);
                Self(digits.fold(0, |id, digit| id << 4 | u64::from(digit)))
            }
        }

        impl FromStr for $name {
            type Err = InvalidBackupId;

            fn from_str(text: &str) -> Result<Self, InvalidBackupId> {
                let digits = text.strip_prefix($prefix).filter(|digits| is_hex(digits, 16));
                let id = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
                id.map(Self).ok_or(InvalidBackupId(concat!("one like ", $prefix, "3f9a0c41d27be856")))
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidBackupId;

            fn try_from(text: String) -> Result<Self, InvalidBackupId> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> Self {
                id.to_string()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}{:016x}", $prefix, self.0)
            }
        }
    };
}

derived_id! {
    /// The identity of a restic repository, and its directory name in the target: `repo-` and 16 hexadecimal digits.
    RepositoryId, "repo-"
}

derived_id! {
    /// The identity of a [`BackupTask`]: `task-` and 16 hexadecimal digits. A retry is a new task.
    BackupTaskId, "task-"
}

derived_id! {
    /// The identity of a [`crate::PlannedStandby`], and its directory name on its node: `standby-` and 16 hexadecimal digits.
    StandbyId, "standby-"
}

/// The ID of a restic snapshot: 64 hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(with = "String")]
pub struct SnapshotId(String);

impl SnapshotId {
    /// Returns all digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the first eight digits, which restic shows.
    pub fn short(&self) -> &str {
        &self.0[..8]
    }
}

impl TryFrom<String> for SnapshotId {
    type Error = InvalidBackupId;

    fn try_from(text: String) -> Result<Self, InvalidBackupId> {
        if is_hex(&text, 64) { Ok(Self(text)) } else { Err(InvalidBackupId("64 hexadecimal digits")) }
    }
}

impl FromStr for SnapshotId {
    type Err = InvalidBackupId;

    fn from_str(text: &str) -> Result<Self, InvalidBackupId> {
        text.to_owned().try_into()
    }
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// A node's part in backups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PlannedBackups {
    /// The tasks to run. The agent runs each once and reports it for as long as it is listed. It cancels one that disappears.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tasks: BTreeMap<BackupTaskId, BackupTask>,
    /// The volumes whose WAL the node archives.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub archives: BTreeMap<VolumeId, PlannedRepository>,
    /// The repositories on this node that are in use, each with the nodes that may access it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub grants: BTreeMap<RepositoryId, BTreeMap<Name, RepositoryAccess>>,
}

impl PlannedBackups {
    /// Returns true if the node has nothing to do.
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty() && self.archives.is_empty() && self.grants.is_empty()
    }
}

/// The permission of a node on a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RepositoryAccess {
    /// Reads files, and creates and deletes locks.
    Read,
    /// Also adds WAL.
    Archive,
    /// Also creates the repository, and adds any files. No node can replace or delete one.
    Append,
}

/// A repository that a node uses. The agent fetches its password from the servers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlannedRepository {
    /// The repository's ID.
    pub id: RepositoryId,
    /// The place where it is stored.
    pub location: RepositoryLocation,
    /// True if a service in a namespace has declared the target, so that a tenant can write anything to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_tenant_target: bool,
}

/// One operation on a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupTask {
    /// The repository.
    pub repository: PlannedRepository,
    /// The owner of the volume that is backed up or written.
    pub owner: VolumeOwner,
    /// The key under which that volume is recorded.
    pub key: Name,
    /// The operation.
    pub action: BackupAction,
}

/// The place where a repository is stored.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum RepositoryLocation {
    /// A node of the cluster. Except for a backup, it may be the one that uses the repository.
    Node {
        /// The node's name.
        node: Name,
        /// The URL of its agent.
        url: String,
    },
    /// Any other target. The node reaches it only through the servers, which have its credentials.
    External,
}

/// The operation of a [`BackupTask`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum BackupAction {
    /// Captures a volume, and stores it as a snapshot.
    Backup {
        /// The volume on this node.
        volume: VolumeId,
        /// True if the repository is not known to have existed, and so may be created.
        initialize: bool,
        /// The command whose output is stored instead of the volume's files.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        dump: Option<PlannedDump>,
    },
    /// Checks the repository, and restores its newest snapshot as a test.
    Verify,
    /// Lists the snapshots.
    List,
    /// Writes a snapshot into a new volume with the first epoch. The volume appears on the disk only when it is complete and synced.
    Restore {
        /// The snapshot to restore.
        snapshot: SnapshotId,
        /// The ID of the new volume.
        volume: VolumeId,
        /// The commands that load the snapshot, if it is a dump.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        dump: Option<Dump>,
        /// The point up to which archived WAL is added to the snapshot.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        at: Option<RecoveryTarget>,
    },
}

/// The point at which a point-in-time recovery ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RecoveryTarget {
    /// After the transactions that had committed at this time, in Unix milliseconds.
    Time(Timestamp),
    /// At the end of the archived WAL, or at its first gap.
    Latest,
}

/// A dump command, and the replica that runs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlannedDump {
    /// A replica on this node that uses the volume.
    pub replica: ReplicaId,
    /// The commands.
    pub dump: Dump,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_neither_paths_nor_options() {
        let id = RepositoryId::derive(&"db");
        assert_eq!(id.to_string().parse(), Ok(id));
        for bad in ["", "repo-1", "repo-+000000000000001", "repo-000000000000000A", "task-0000000000000001"] {
            assert!(bad.parse::<RepositoryId>().is_err(), "{bad:?}");
        }
        assert_eq!("ab".repeat(32).parse::<SnapshotId>().unwrap().short(), "abababab");
        for bad in ["latest", "abababab", &"-".repeat(64)] {
            assert!(bad.parse::<SnapshotId>().is_err(), "{bad:?}");
        }
    }
}
