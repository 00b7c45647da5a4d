//! Standby copies of volumes, as their two nodes know them.

use std::collections::BTreeMap;

use icefield_spec::{Millis, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Epoch, PlannedVolume, VolumeId, VolumeOwner};

/// A copy that one node keeps of some volumes of another, all from the same instant. It is in the configs of both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlannedStandby {
    /// The node with the volumes.
    pub from: Name,
    /// The URL of that node's agent.
    pub url: String,
    /// The node with the copy.
    pub to: Name,
    /// The volumes. Without any, the last copy is kept as it is.
    pub volumes: BTreeMap<VolumeId, StandbyVolume>,
    /// The age that the copy should not exceed.
    pub max_age: Millis,
    /// The move that turns the copy into volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Promotion>,
}

/// A volume in a standby copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StandbyVolume {
    /// The volume's owner.
    pub owner: VolumeOwner,
    /// The key under which it is recorded.
    pub key: Name,
    /// The copy that the source must have.
    pub original: PlannedVolume,
}

/// A move of volumes to their standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Promotion {
    /// The epoch that each volume gets.
    pub epochs: BTreeMap<VolumeId, Epoch>,
    /// True to use the copy as it is. Otherwise it first gets the last changes, after the replicas have stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_failover: bool,
}

impl PlannedStandby {
    /// Returns the epoch of each original.
    pub fn epochs(&self) -> BTreeMap<VolumeId, Epoch> {
        self.volumes.iter().map(|(id, volume)| (*id, volume.original.epoch)).collect()
    }
}

impl Promotion {
    /// Returns true if it may begin from a copy with these epochs. Only the copy of the last changes has the new ones.
    pub fn accepts(&self, copied: &BTreeMap<VolumeId, Epoch>) -> bool {
        self.epochs.iter().all(|(id, epoch)| copied.get(id).is_some_and(|copied| self.is_failover || copied == epoch))
    }
}
