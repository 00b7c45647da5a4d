use std::fmt;

use icefield_plan::{Epoch, VolumeId, VolumeOwner};
use icefield_spec::{Bytes, Name, ServiceName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{CopyProgress, Stale, VolumeFault};

/// The local volumes of all nodes, in use or orphaned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Volumes {
    /// The schema version of the response.
    pub schema: u32,
    /// The volumes, by owner.
    pub volumes: Vec<VolumeStatus>,
    /// The freshness of a stale read; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}

/// A copy of a volume on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeStatus {
    /// The replica or job that uses, or last used, the volume.
    #[serde(flatten)]
    pub owner: VolumeOwner,
    /// The volume's key in its owner's `volumes` map.
    pub key: Name,
    /// The volume's identity. The data is in `volumes/ID/data` of the agent's data directory.
    pub id: VolumeId,
    /// The epoch of this copy.
    pub epoch: Epoch,
    /// The node that stores the volume.
    pub node: Name,
    /// The volume's lifecycle state.
    #[serde(flatten)]
    pub state: VolumeState,
    /// The reason why the node's disk does not have this copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<VolumeFault>,
    /// The move to another node in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<VolumeMoveStatus>,
    /// The commands that let the owner continue if this attached copy is gone for good, the least destructive first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recovery: Vec<String>,
}

/// A move of volumes to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeMoveStatus {
    /// The destination node.
    pub to: Name,
    /// The start time of the volume move, in Unix milliseconds.
    pub since: Timestamp,
    /// The time when the replica was told to stop for the last changes, in Unix milliseconds; absent while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cutover: Option<Timestamp>,
    /// The progress; absent until the other node has begun to copy, and once it has caught up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<CopyProgress>,
    /// The condition that keeps the replica from stopping for the last changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<crate::DisruptionWait>,
}

/// The state of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum VolumeState {
    /// The owner is on the volume's node.
    Used,
    /// The owning replica or job is pinned to the volume's node, but is not currently placed on it.
    Waiting,
    /// Nothing uses the volume.
    Orphaned {
        /// The time the volume was orphaned, in Unix milliseconds.
        since: Timestamp,
        /// The reason the volume was orphaned, which decides whether its owner can reattach it.
        reason: OrphanReason,
    },
    /// The volume is being removed, or its removal has begun and could not be finished.
    Removing,
}

impl VolumeState {
    /// Returns true if the volume pins its owner to its node.
    pub const fn is_attached(self) -> bool {
        matches!(self, Self::Used | Self::Waiting)
    }
}

/// The reason why a volume is orphaned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OrphanReason {
    /// The service or job is no longer declared. It gets the volume back when it is.
    Undeclared,
    /// The service has fewer replicas. The replica gets the volume back when it returns.
    ScaledDown,
    /// The owner no longer declares this key. It gets the volume back with the key, unless it is pinned to another node by then.
    Detached,
    /// Its replica has left its store. The store continues without this copy.
    Retired,
    /// An operator released the volume.
    Released,
    /// A restore from a backup has replaced it.
    Replaced,
    /// A restore has written it, and then failed or was cancelled.
    RestoreAborted,
    /// Another node has a newer copy.
    Outdated,
    /// Its standby has taken over after a failure, and may lack its last writes.
    FailedOver,
    /// Its standby has taken over with all its writes. It is deleted once there is another standby.
    SwitchedOver,
    /// A node has reported it, and the cluster has no record of it, as after a restore. It may be the owner's newest data.
    Unrecorded,
}

/// Names the owner whose volumes are released, or whose move is cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeRelease {
    /// The replica or job that owns the volumes.
    pub owner: VolumeOwner,
}

/// Moves the volumes of a replica to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeMoveRequest {
    /// The replica whose volumes to move.
    pub owner: VolumeOwner,
    /// The destination node.
    pub node: Name,
}

/// An agent's response about a volume on its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSize {
    /// The disk usage.
    pub size: Bytes,
    /// The free space on the disk.
    pub free: Bytes,
}

/// The preview of a feasible volume move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeMovePreview {
    /// The schema version of the response.
    pub schema: u32,
    /// The source node.
    pub from: Name,
    /// The size of their files.
    pub size: Bytes,
    /// The free space on the disk of the other node.
    pub free: Bytes,
    /// True if the replica runs, and so will be stopped for the last changes.
    pub runs: bool,
    /// The services and jobs that share the volumes, and so are stopped and moved together.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sharing: Vec<ServiceName>,
}

/// Chooses the copies on one node as the data of their owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeChoice {
    /// The replica or job that owns the volumes.
    pub owner: VolumeOwner,
    /// The node that stores the volumes.
    pub node: Name,
    /// The volume to prefer if the node has several with one key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<VolumeId>,
    /// True if a copy may be chosen although a newer one is known.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_outdated: bool,
}

/// Deletes an owner's orphaned volumes on one node, with their data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeRemoval {
    /// The replica or job that owns the volumes.
    pub owner: VolumeOwner,
    /// The node that stores the volumes.
    pub node: Name,
    /// The only volume to delete; absent for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<VolumeId>,
}

/// Allows the next release of a service or job to drop one of its volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeDetach {
    /// The service or job.
    pub service: ServiceName,
    /// The volume's key in its `volumes`.
    pub key: Name,
}

impl fmt::Display for OrphanReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Undeclared => "no longer declared",
            Self::ScaledDown => "scaled down",
            Self::Detached => "detached",
            Self::Retired => "retired from its store",
            Self::Released => "released",
            Self::Replaced => "replaced by a restore",
            Self::RestoreAborted => "written by an aborted restore",
            Self::Outdated => "another node has a newer copy",
            Self::FailedOver => "its standby has taken over, without the last writes",
            Self::SwitchedOver => "its standby has taken over; kept until there is another",
            Self::Unrecorded => "found on the node, unknown to the cluster",
        })
    }
}
