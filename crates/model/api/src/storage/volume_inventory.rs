//! The volumes on a node's disk, and the rules by which a copy counts as the planned one. Agents and the leader share them.

use std::collections::BTreeMap;

use icefield_plan::ReplicaId;
use icefield_plan::{Epoch, NodeConfig, PlannedVolume, Preparation, VolumeId, VolumeSend};
use icefield_spec::{Name, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::VolumeOwner;
use crate::protocol::bounded;

/// An agent's report of the data on its node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct VolumeInventory {
    /// All volumes on the disk, also those that the node's config does not name.
    #[serde(
        default,
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "bounded::map::<_, _, _, { VolumeInventory::MAX }>"
    )]
    pub volumes: BTreeMap<VolumeId, StoredVolume>,
    /// The replicas with volumes of any kind in the agent's current node config.
    #[serde(
        default,
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "bounded::map::<_, _, _, { VolumeInventory::MAX }>"
    )]
    pub replicas: BTreeMap<ReplicaId, StatefulReplica>,
}

impl VolumeInventory {
    /// The maximum number of volumes, and of replicas, that a node may report.
    pub const MAX: usize = 10_000;

    /// Creates the report of a node that has `volumes` and follows `plan`.
    pub fn new(volumes: BTreeMap<VolumeId, StoredVolume>, plan: Option<&NodeConfig>) -> Self {
        let stateful = plan.into_iter().flat_map(NodeConfig::stateful_replicas);
        let replicas = stateful.map(|(id, planned)| {
            (id.clone(), StatefulReplica { revision: planned.revision, ports: planned.ports.clone() })
        });
        Self { volumes, replicas: replicas.collect() }
    }
}

/// A replica with volumes, as its node has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatefulReplica {
    /// The replica's revision.
    pub revision: Revision,
    /// The replica's ports, by name.
    #[serde(default, deserialize_with = "bounded::map::<_, _, _, 1_024>")]
    pub ports: BTreeMap<Name, u16>,
}

/// A volume whose data directory exists on a node's disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredVolume {
    /// The metadata beside the data; absent if it is missing or corrupt.
    pub metadata: Option<VolumeMetadata>,
    /// True if a file system is mounted on the data directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mounted: bool,
}

/// The metadata that each copy of a volume has on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeMetadata {
    /// The volume's ID.
    pub id: VolumeId,
    /// The epoch of this copy.
    pub epoch: Epoch,
    /// The replica or job that last used the volume.
    pub owner: VolumeOwner,
    /// The volume's key in its owner's `volumes` map.
    pub key: Name,
    /// The node that it was copied to. That copy may be newer by now, so nothing starts on this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_to: Option<Name>,
    /// True if the data has been on a file system of its own. Without that, the directory is an empty mount point.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_mount: bool,
    /// True if it is an orphan that has got a new ID, to make room for a standby of the same volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_set_aside: bool,
}

/// The reason why a node's disk does not have the planned copy of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeFault {
    /// The data directory does not exist.
    #[error("its directory is missing")]
    Missing,
    /// The data directory exists, but its metadata cannot be read.
    #[error("its volume.json is missing or corrupt")]
    Damaged,
    /// The file system with the data is not mounted.
    #[error("its file system is not mounted")]
    NotMounted,
    /// The disk has an older copy.
    #[error("the disk has an older copy (epoch {0})")]
    Outdated(Epoch),
    /// The volume was copied to this other node.
    #[error("it was moved to {0}")]
    SentTo(Name),
}

impl VolumeFault {
    /// Returns the reason why `stored` is not the planned copy, and will not be after its preparation; `None` if there is none.
    pub fn of(planned: &PlannedVolume, stored: Option<&StoredVolume>) -> Option<Self> {
        let is_prepared = stored.and_then(StoredVolume::epoch) >= Some(planned.epoch);
        let preparation = if is_prepared { None } else { planned.preparation };
        let min_epoch = match preparation {
            Some(Preparation::Create) => return None,
            Some(Preparation::Adopt) => return stored.is_none().then_some(Self::Missing),
            Some(Preparation::Resume { from }) => from,
            None => planned.epoch,
        };
        let Some(stored) = stored else { return Some(Self::Missing) };
        let Some(metadata) = &stored.metadata else { return Some(Self::Damaged) };
        if metadata.epoch < min_epoch {
            return Some(Self::Outdated(metadata.epoch));
        }
        if metadata.needs_mount && !stored.mounted {
            return Some(Self::NotMounted);
        }
        if preparation.is_some() {
            return None;
        }
        metadata.sent_to.clone().map(Self::SentTo)
    }
}

impl StoredVolume {
    /// Returns the epoch of this copy; `None` if its metadata is corrupt.
    pub fn epoch(&self) -> Option<Epoch> {
        self.metadata.as_ref().map(|metadata| metadata.epoch)
    }
}

impl VolumeMetadata {
    /// Creates the metadata of a copy that is an ordinary directory, and has not been sent anywhere.
    pub const fn new(id: VolumeId, epoch: Epoch, owner: VolumeOwner, key: Name) -> Self {
        Self { id, epoch, owner, key, sent_to: None, needs_mount: false, is_set_aside: false }
    }

    /// Returns the metadata that an agent must write for a volume of its plan; `None` if it must leave the disk as it is.
    pub fn update(
        planned: &PlannedVolume,
        owner: &VolumeOwner,
        key: &Name,
        stored: Option<&StoredVolume>,
    ) -> Option<Self> {
        if VolumeFault::of(planned, stored).is_some() {
            return None;
        }
        let epoch = stored.and_then(StoredVolume::epoch).map_or(planned.epoch, |epoch| epoch.max(planned.epoch));
        let needs_mount = stored.is_some_and(|stored| stored.mounted);
        let wanted = Self { needs_mount, ..Self::new(planned.id, epoch, owner.clone(), key.clone()) };
        let present = stored.and_then(|stored| stored.metadata.as_ref());
        (present != Some(&wanted)).then_some(wanted)
    }

    /// Returns the metadata that an agent must write before it sends the last changes of a volume; `None` if it must not send them.
    pub fn seal(send: &VolumeSend, stored: Option<&StoredVolume>) -> Option<Self> {
        if !send.cutover {
            return None;
        }
        // The move was aborted, and the original is in use again.
        if stored.and_then(StoredVolume::epoch) >= Some(send.epoch) {
            return None;
        }
        if VolumeFault::of(&send.original, stored).is_some_and(|fault| fault != VolumeFault::SentTo(send.to.clone())) {
            return None;
        }
        let prepared = Self::update(&send.original, &send.owner, &send.key, stored);
        let metadata = prepared.or_else(|| stored?.metadata.clone())?;
        Some(Self { sent_to: Some(send.to.clone()), ..metadata })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Epoch = Epoch::FIRST;
    const SECOND: Epoch = FIRST.next();
    const THIRD: Epoch = SECOND.next();

    fn metadata(epoch: Epoch) -> VolumeMetadata {
        VolumeMetadata::new(VolumeId::derive(&0), epoch, "db/0".parse().unwrap(), "data".parse().unwrap())
    }

    fn stored(metadata: VolumeMetadata) -> Option<StoredVolume> {
        Some(StoredVolume { metadata: Some(metadata), mounted: false })
    }

    fn sent(epoch: Epoch) -> Option<StoredVolume> {
        stored(VolumeMetadata { sent_to: Some("n2".parse().unwrap()), ..metadata(epoch) })
    }

    /// Returns the fault, or else the epoch that is written.
    fn judge(
        epoch: Epoch,
        preparation: Option<Preparation>,
        stored: Option<StoredVolume>,
    ) -> Result<Option<Epoch>, VolumeFault> {
        let VolumeMetadata { id, owner, key, .. } = metadata(epoch);
        let planned = PlannedVolume { id, epoch, preparation };
        let update = VolumeMetadata::update(&planned, &owner, &key, stored.as_ref());
        match VolumeFault::of(&planned, stored.as_ref()) {
            Some(fault) => {
                assert_eq!(update, None);
                Err(fault)
            }
            None => Ok(update.map(|metadata| metadata.epoch)),
        }
    }

    #[test]
    fn only_the_planned_copy_is_accepted() {
        assert_eq!(judge(SECOND, None, stored(metadata(SECOND))), Ok(None));
        assert_eq!(judge(SECOND, None, None), Err(VolumeFault::Missing));
        assert_eq!(judge(SECOND, None, stored(metadata(FIRST))), Err(VolumeFault::Outdated(FIRST)));
        assert_eq!(judge(FIRST, None, sent(FIRST)), Err(VolumeFault::SentTo("n2".parse().unwrap())));
        assert_eq!(
            judge(FIRST, None, Some(StoredVolume { metadata: None, mounted: false })),
            Err(VolumeFault::Damaged)
        );
        let unmounted = stored(VolumeMetadata { needs_mount: true, ..metadata(FIRST) });
        assert_eq!(judge(FIRST, None, unmounted), Err(VolumeFault::NotMounted));
    }

    #[test]
    fn only_a_new_volume_is_created() {
        assert_eq!(judge(FIRST, Some(Preparation::Create), None), Ok(Some(FIRST)));
        assert_eq!(judge(THIRD, Some(Preparation::Resume { from: FIRST }), None), Err(VolumeFault::Missing));
        assert_eq!(judge(THIRD, Some(Preparation::Adopt), None), Err(VolumeFault::Missing));
    }

    #[test]
    fn an_old_plan_does_not_undo_a_later_move() {
        let resume = Some(Preparation::Resume { from: FIRST });
        assert_eq!(judge(THIRD, resume, sent(FIRST)), Ok(Some(THIRD)));
        for preparation in [resume, Some(Preparation::Create), Some(Preparation::Adopt)] {
            assert!(matches!(judge(THIRD, preparation, sent(THIRD)), Err(VolumeFault::SentTo(_))));
        }
    }
}
