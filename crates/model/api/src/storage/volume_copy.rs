use icefield_plan::{Epoch, VolumeId};
use icefield_spec::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An agent's report about a volume that it copies from another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeCopy {
    /// The ID of the volume being copied.
    pub id: VolumeId,
    /// The epoch of the copy; see [`icefield_plan::VolumeFetch::epoch`].
    pub epoch: Epoch,
    /// The state of the copy.
    #[serde(flatten)]
    pub state: CopyState,
}

/// The state of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum CopyState {
    /// The copy is in progress.
    Copying(CopyProgress),
    /// The copy lacks only the last changes, for which the replica must stop.
    CaughtUp,
    /// The copy is complete, verified and synced to disk.
    Done,
    /// The copy was aborted.
    Failed {
        /// The reason the copy failed.
        reason: CopyFailure,
    },
}

/// The progress of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct CopyProgress {
    /// The bytes that were copied.
    pub copied: Bytes,
    /// The size of all files.
    pub total: Bytes,
}

/// A reason why volumes were not copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum CopyFailure {
    /// The source node timed out, or the transfer was interrupted repeatedly.
    #[error("cannot fetch the data from the source node; see the target's agent log")]
    Unreachable,
    /// The disk had too little space.
    #[error("not enough disk space on the target node")]
    DiskFull,
    /// The disk has another copy of the volume, which only an operator may delete.
    #[error("the target node has an older copy; delete it with `icefield volume remove`")]
    Exists,
    /// A failover has found no copy to use.
    #[error("the standby has no complete copy of these volumes")]
    NoCopy,
    /// A file could not be written.
    #[error("cannot write a file on the target node; see its agent log")]
    Unwritable,
}
