//! The reports of agents about their backup tasks.

use std::fmt;

use icefield_plan::{BackupTaskId, SnapshotId, VolumeId};
use icefield_spec::{Bytes, Millis, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::bounded;
use crate::{CopyProgress, Line};

/// An agent's report about a task in its node config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupReport {
    /// The task.
    pub task: BackupTaskId,
    /// The task's state.
    pub state: BackupTaskState,
}

/// The state of a task on its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum BackupTaskState {
    /// The task is in progress. The total is 0 while it is unknown.
    Running(CopyProgress),
    /// The task has succeeded.
    Done {
        /// The repository's snapshots, newest first, except that a backup names its own first. A restore reports none.
        #[serde(deserialize_with = "bounded::first::<_, _, { BackupSnapshot::MAX }>")]
        snapshots: Vec<BackupSnapshot>,
    },
    /// The task has failed.
    Failed(BackupFailure),
}

/// A snapshot in a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupSnapshot {
    /// The ID that restic has given it.
    pub id: SnapshotId,
    /// The time when the capture began, in Unix milliseconds. The snapshot has everything that was written before.
    pub time: Timestamp,
    /// The volume that was captured.
    pub volume: VolumeId,
    /// The way in which it was captured.
    pub method: CaptureMethod,
    /// The size of the data, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Bytes>,
    /// Its place in the archived WAL, if it is a base backup of PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal: Option<WalRange>,
}

/// The times that a base backup and the WAL after it can restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WalRange {
    /// The last segment in the base backup.
    pub base: WalSegment,
    /// The time when the base backup was complete, in Unix milliseconds.
    pub from: Timestamp,
    /// The time of the last commit in the WAL that follows without a gap; absent if none does. Only earlier times can be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
}

impl WalRange {
    /// Returns the failure of a restore of `snapshot` to a time after this range.
    pub fn missed(self, snapshot: &SnapshotId) -> BackupFailure {
        let (id, end) = (snapshot.short(), self.until.unwrap_or(self.from).max(self.from).utc());
        BackupFailure::new(BackupCause::OutOfRange, format!("the WAL after snapshot {id} ends, or has a gap, at {end}"))
    }
}

/// A file of 16 MiB in PostgreSQL's write-ahead log. Later ones sort last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct WalSegment {
    /// The lineage of the store. Each has a log of its own.
    pub lineage: u64,
    /// The position of its first byte in the log, divided by its size.
    pub number: u64,
    /// PostgreSQL's timeline, which increases with each failover.
    pub timeline: u32,
}

/// An agent's report about a volume whose WAL it archives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WalReport {
    /// The volume.
    pub volume: VolumeId,
    /// The lineage of the last file; absent until there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<u64>,
    /// The time since which the oldest file has been waiting, in Unix milliseconds; absent if it is less than a minute ago.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_since: Option<Timestamp>,
    /// The time when the replica last dropped a file, so as not to fill its disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped_at: Option<Timestamp>,
    /// The reason why the last upload has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<BackupFailure>,
}

impl WalReport {
    /// The time after which WAL should be in the archive.
    pub const MAX_LAG: Millis = Millis::new(300_000);

    /// Creates the report of a volume that has had no WAL yet.
    pub const fn new(volume: VolumeId) -> Self {
        Self { volume, lineage: None, waiting_since: None, dropped_at: None, failure: None }
    }
}

impl BackupSnapshot {
    /// The maximum number of snapshots of one repository that the cluster tracks.
    pub const MAX: usize = 1_000;
}

/// The way in which a consistent copy of a volume was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum CaptureMethod {
    /// A file system snapshot.
    Snapshot,
    /// A reflink copy, made while the writers were frozen.
    Reflink,
    /// A copy that was completed while the writers were frozen.
    Copy,
    /// The output of a dump command, which another command loads.
    Dump,
    /// The output of a dump command that is a tar archive of the volume's files.
    Tar,
}

impl fmt::Display for CaptureMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The reason why a task has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{cause}: {detail}")]
pub struct BackupFailure {
    /// The class of the failure.
    pub cause: BackupCause,
    /// The specific error. It contains no credentials.
    pub detail: Line,
}

impl BackupFailure {
    /// Creates a failure.
    pub fn new(cause: BackupCause, detail: impl Into<Line>) -> Self {
        Self { cause, detail: detail.into() }
    }
}

/// The class of a [`BackupFailure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum BackupCause {
    /// The target does not respond.
    #[error("the target is unreachable")]
    Unreachable,
    /// The target rejects the credentials, or they are missing.
    #[error("access to the target was denied")]
    AccessDenied,
    /// The target has no space left.
    #[error("the target is full")]
    TargetFull,
    /// No other node can store the repository.
    #[error("there is no target")]
    NoTarget,
    /// The password does not open the repository.
    #[error("wrong key for the repository")]
    WrongKey,
    /// The repository has missing or corrupt files.
    #[error("the repository is damaged")]
    Damaged,
    /// The target has no repository.
    #[error("the repository is missing")]
    RepositoryMissing,
    /// The repository lacks the snapshot.
    #[error("snapshot not found")]
    SnapshotMissing,
    /// The archived WAL does not cover the time.
    #[error("that time cannot be restored")]
    OutOfRange,
    /// Another restic holds a lock.
    #[error("the repository is locked")]
    Locked,
    /// The node that runs the task has too little space.
    #[error("not enough disk space on the node")]
    DiskFull,
    /// No consistent copy of the volume could be taken.
    #[error("cannot capture the volume")]
    Capture,
    /// The dump command has failed.
    #[error("the dump failed")]
    Dump,
    /// The task's process, agent or node has stopped.
    #[error("interrupted")]
    Interrupted,
    /// The task has made no progress for too long.
    #[error("timed out")]
    Stalled,
    /// A user has cancelled the task.
    #[error("cancelled")]
    Cancelled,
    /// The backup has succeeded, but the leader cannot apply the retention.
    #[error("the snapshot is saved, but old ones cannot be deleted")]
    Retention,
    /// The node has no restic.
    #[error("restic is not installed")]
    ResticMissing,
    /// Any other failure.
    #[error("error")]
    Other,
}

impl BackupCause {
    /// Returns the next step for an operator, if there is one besides a retry.
    pub const fn hint(self) -> Option<&'static str> {
        Some(match self {
            Self::Unreachable | Self::Stalled => "check that the servers and the node can reach the target",
            Self::AccessDenied => "check the target's secrets and permissions",
            Self::TargetFull => "free space on the target, or declare another one",
            Self::NoTarget => "add a node, or declare a target: backup(target = s3_target(…))",
            Self::WrongKey => "restore the repository's `keys` directory, or declare another target",
            Self::Damaged => "repair it with restic (`icefield backup credentials`), or declare another target",
            Self::RepositoryMissing => "mount or restore it, or declare another target to start a new one",
            Self::SnapshotMissing => "`icefield backup list OWNER` shows the snapshots",
            Self::OutOfRange => "`icefield backup list OWNER` shows the times that can",
            Self::Locked => "wait for the other restic to exit; the lock of a dead machine expires after 30 minutes",
            Self::DiskFull => "free space on the node",
            Self::Retention => "check the leader's restic and the repository; the next scheduled backup tries again",
            Self::ResticMissing => "install restic on the node",
            Self::Capture | Self::Dump | Self::Interrupted | Self::Cancelled | Self::Other => return None,
        })
    }
}
