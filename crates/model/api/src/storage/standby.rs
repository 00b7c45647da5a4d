//! Standby copies of volumes, as agents report them and users see them.

use std::collections::BTreeMap;

use icefield_plan::{Epoch, StandbyId, VolumeId, VolumeOwner};
use icefield_spec::{Millis, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::bounded;
use crate::{CopyProgress, Line, VolumeInventory};

/// An agent's report about a standby that it keeps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyReport {
    /// The standby.
    pub id: StandbyId,
    /// The last complete copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<StandbyCopy>,
    /// The age of that copy when the report was sent. With it, the clocks of two machines need not agree.
    #[serde(default)]
    pub age: Millis,
    /// The progress of the first copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<CopyProgress>,
    /// The reason why the last update has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Line>,
}

/// A complete copy of a standby's volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyCopy {
    /// It has everything that was written before this time, by the clock of the node that keeps it.
    pub time: Timestamp,
    /// The epoch of each volume.
    #[serde(deserialize_with = "bounded::map::<_, _, _, { VolumeInventory::MAX }>")]
    pub epochs: BTreeMap<VolumeId, Epoch>,
    /// The time for which the replicas were paused for it.
    pub pause: Millis,
}

impl StandbyReport {
    /// Creates the report of a standby without a copy.
    pub const fn new(id: StandbyId) -> Self {
        Self { id, copy: None, age: Millis::new(0), progress: None, failure: None }
    }

    /// Sets its age for a report that is sent at `now`.
    #[must_use]
    pub fn at(self, now: Timestamp) -> Self {
        // After its clock was set back, the node cannot tell.
        let age = |copy: &StandbyCopy| if copy.time <= now { (now - copy.time).min(Millis::MAX) } else { Millis::MAX };
        Self { age: self.copy.as_ref().map(age).unwrap_or_default(), ..self }
    }
}

/// The standby of a replica's volumes, or of a shared volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyStatus {
    /// The owner of the volumes.
    pub owner: VolumeOwner,
    /// The node that keeps the copy; absent if none can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Name>,
    /// The time of writes that a failover may lose without a user's decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_loss: Option<Millis>,
    /// The time up to which the copy has all writes, in Unix milliseconds; absent until there is a complete one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_at: Option<Timestamp>,
    /// The time for which the replicas were paused for that copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<Millis>,
    /// The progress of the first copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<CopyProgress>,
}
