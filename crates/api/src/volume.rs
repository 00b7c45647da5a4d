use std::fmt;
use std::str::FromStr;

use icefield_spec::{Bytes, Name, ReplicaIndex, ServiceName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{CopyProgress, Stale};

/// The volumes on nodes' own disks: those that replicas use, and those that were left behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Volumes {
    /// The version of the answer's format.
    pub schema: u32,
    /// The volumes, by owner.
    pub volumes: Vec<VolumeStatus>,
    /// The state that an outdated answer is from; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}

/// The volumes of one owner on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeStatus {
    /// The owner.
    #[serde(flatten)]
    pub owner: VolumeOwner,
    /// The namespace that they belong to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
    /// The node that they are on.
    pub node: Name,
    /// Their use.
    #[serde(flatten)]
    pub state: VolumeState,
    /// The move to another node that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<VolumeMoving>,
}

/// A move of volumes to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeMoving {
    /// The other node.
    pub to: Name,
    /// The time when it began, in milliseconds since 1970 (UTC).
    pub since: Timestamp,
    /// The progress; absent until the other node has begun to copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<CopyProgress>,
}

/// The owner of volumes: a replica, or a job, whose runs share them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct VolumeOwner {
    /// The service or the job.
    pub service: ServiceName,
    /// The index of the replica; `None` for a job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<ReplicaIndex>,
}

/// The use of volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum VolumeState {
    /// The owner is on the volumes' node.
    Used,
    /// The owner belongs on the volumes' node, and is not there now.
    Waiting,
    /// Nothing uses the volumes. The owner gets them back when it is declared again, unless it was released from them.
    Left {
        /// The time since when this is so, in milliseconds since 1970 (UTC).
        since: Timestamp,
        /// The reason.
        reason: LeftReason,
    },
    /// The volumes are being removed, or their removal has begun and could not be finished.
    Removing {
        /// The time since when this is so, in milliseconds since 1970 (UTC).
        since: Timestamp,
    },
}

/// A reason why volumes were left behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LeftReason {
    /// The service or the job is no longer declared.
    OwnerGone,
    /// The service has fewer replicas.
    ScaledDown,
    /// The service or the job no longer declares volumes.
    NoVolumes,
    /// The node is no longer declared.
    NodeUndeclared,
    /// The node was removed.
    NodeRemoved,
    /// A user released the replica from its volumes, so that it could start elsewhere.
    Released,
    /// A user moved the volumes to another node. This is the original.
    Moved,
    /// This is the copy of a move that was given up.
    CopyUnused,
}

/// Lets a replica start elsewhere, with empty volumes. Its old volumes stay where they are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeRelease {
    /// The owner.
    pub owner: VolumeOwner,
}

/// Moves the volumes of a replica to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeMoveRequest {
    /// The replica.
    pub owner: VolumeOwner,
    /// The other node.
    pub node: Name,
}

/// An agent's answer about volumes on its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSize {
    /// The space that their files take.
    pub size: Bytes,
    /// The free space on the disk.
    pub free: Bytes,
}

/// The facts about a move of volumes that is possible.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeMovePreview {
    /// The version of the answer's format.
    pub schema: u32,
    /// The node that has the volumes.
    pub from: Name,
    /// The size of their files.
    pub size: Bytes,
    /// The free space on the disk of the other node.
    pub free: Bytes,
    /// True if the replica runs, and so will be down during the move.
    pub runs: bool,
}

/// Selects volumes that were left behind, either to remove them with their content or to use them again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeChoice {
    /// The owner.
    pub owner: VolumeOwner,
    /// The node that they are on.
    pub node: Name,
    /// The namespace that they belong to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
}

impl fmt::Display for VolumeOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.index {
            Some(index) => write!(f, "{}/{index}", self.service),
            None => write!(f, "{}", self.service),
        }
    }
}

impl FromStr for VolumeOwner {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // A last part that is a number is the index of a replica.
        let replica = text.rsplit_once('/').and_then(|(service, index)| Some((service, index.parse().ok()?)));
        let (service, index) = replica.map_or((text, None), |(service, index)| (service, Some(index)));
        match service.parse() {
            Ok(service) => Ok(Self { service, index }),
            Err(_) => Err("volumes belong to a replica like db/0, or to a job like migrate".into()),
        }
    }
}

impl fmt::Display for LeftReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OwnerGone => "declared no more",
            Self::ScaledDown => "scaled down",
            Self::NoVolumes => "has no volumes any more",
            Self::NodeUndeclared => "its node is declared no more",
            Self::NodeRemoved => "its node was removed",
            Self::Released => "released",
            Self::Moved => "moved to another node; this is the original",
            Self::CopyUnused => "copied for a move that was given up",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_written_like_replicas_and_jobs() {
        for text in ["db/0", "db/17", "migrate", "shop/db/0", "shop/migrate"] {
            assert_eq!(text.parse::<VolumeOwner>().unwrap().to_string(), text);
        }
        for text in ["", "db/", "/0", "db/-1", "shop/db/x"] {
            assert!(text.parse::<VolumeOwner>().is_err(), "{text}");
        }
    }
}
