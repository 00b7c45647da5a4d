//! Local volumes, stored on the nodes' disks.
//!
//! The rule of this module: a replica that had data starts only on the newest copy of that data, or waits. It rests on three things.
//!
//! - A volume has an ID, and each of its copies has an epoch, here and on the disk. An agent starts a replica only if both agree.
//! - A volume is created once. No replica starts on it before the creation is recorded, so a missing directory is never "new".
//! - A record is never dropped while its data exists, and only a [`VolumeStep`] of an operator takes it from its owner.
//!
//! `attach` follows the spec and the placement, `check` rejects specs that would lose a volume, `steps` and `moves` execute
//! operators' commands, and `recovery` covers the time after a restore, when the nodes may know more than this state. `shared` and
//! `groups` extend all this to volumes with several users, and `stores` to replicas that hold the same data. `standbys`
//! keep a copy on a second node.

mod attach;
pub(super) mod backups;
mod check;
mod groups;
mod moves;
mod problems;
mod quota;
mod recovery;
mod shared;
mod standbys;
mod steps;
mod stores;

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{OrphanReason, VolumeFault, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_plan::{Epoch, NodeConfig, PlannedVolume, Preparation, VolumeId};
use icefield_spec::{Bytes, Name, ReplicaIndex, Revision, ServiceName, Timestamp, Unit};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub use self::check::VolumeSpecError;
pub(crate) use self::groups::VolumeGroup;
pub use self::moves::{MoveAbort, VolumeMove, VolumeMoves};
pub use self::problems::VolumeProblem;
pub use self::recovery::Recovery;
pub(crate) use self::standbys::StandbyGroup;
pub use self::standbys::{Outage, Standby, StandbyCapacity, Standbys};
pub use self::steps::{VolumeStep, VolumeUpdate};
pub use self::stores::{StoreCopy, StoreError};
use super::State;
use crate::changed_keys;

/// All known copies of volumes, by owner. The attached ones of an owner are on one node, and have different keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "StoredTable", into = "StoredTable")]
pub struct VolumeTable(OrdMap<VolumeOwner, Vec<VolumeRecord>>);

/// Serialized as a list, because JSON object keys must be strings.
type StoredTable = Vec<(VolumeOwner, Vec<VolumeRecord>)>;

/// The copy of a volume on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    /// The ID of the volume, shared by all its copies.
    pub id: VolumeId,
    /// The node that stores this copy.
    pub node: Name,
    /// The epoch that the copy has, or gets by its preparation.
    pub epoch: Epoch,
    /// The volume's key in its owner's `volumes`.
    pub key: Name,
    /// The name by which another service can take it over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<Name>,
    /// The largest size that a replaced spec declared for it. With it, an orphan counts against its team's disk quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Bytes>,
    /// The attachment state.
    pub usage: Usage,
    /// The step that the node must report as done before a replica starts on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preparation: Option<Preparation>,
    /// The reason why the node's last report lacks this copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<VolumeFault>,
    /// True if an operator has allowed the next release to drop the key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub detachable: bool,
    /// Its place among the copies of a store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreCopy>,
}

/// The attachment state of a volume copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Usage {
    /// The copy is attached to its owner, and pins the owner to its node.
    Attached {
        /// True if a conflicting copy was known at attach time, which blocks startup. A conflict reported later does not stop a replica
        /// that was in service: otherwise any node could keep all databases from restarting.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        contested: bool,
    },
    /// The copy is retained but not attached.
    Orphaned {
        /// The time at which it was orphaned.
        since: Timestamp,
        /// The reason why the volume was orphaned.
        reason: OrphanReason,
    },
    /// A user has asked for its deletion.
    Removing,
}

impl VolumeRecord {
    /// Creates the record of a copy that needs no preparation.
    pub const fn new(id: VolumeId, node: Name, epoch: Epoch, key: Name, usage: Usage) -> Self {
        Self {
            id,
            node,
            epoch,
            key,
            name: None,
            size: None,
            usage,
            preparation: None,
            fault: None,
            detachable: false,
            store: None,
        }
    }

    /// Returns true if the copy is attached to its owner.
    pub const fn is_attached(&self) -> bool {
        matches!(self.usage, Usage::Attached { .. })
    }

    /// Returns the reason why nothing uses it; `None` if it is attached or being removed.
    pub const fn orphan_reason(&self) -> Option<OrphanReason> {
        match self.usage {
            Usage::Orphaned { reason, .. } => Some(reason),
            Usage::Attached { .. } | Usage::Removing => None,
        }
    }

    /// Returns true if the copy is attached, or will be reattached when its owner is declared again.
    pub const fn is_current(&self) -> bool {
        self.is_attached() || matches!(self.orphan_reason(), Some(OrphanReason::Undeclared | OrphanReason::ScaledDown))
    }

    /// Returns true if a node has found it, and no operator has decided on it yet.
    pub const fn is_unrecorded(&self) -> bool {
        matches!(self.orphan_reason(), Some(OrphanReason::Unrecorded))
    }

    /// Returns true if the copy is on `node`, which has not reported it missing.
    pub(crate) fn exists_on(&self, node: &Name) -> bool {
        self.node == *node && self.fault != Some(VolumeFault::Missing)
    }

    /// Returns true if it is known to be empty, because no replica has been allowed to start on it.
    fn is_new(&self) -> bool {
        self.preparation == Some(Preparation::Create)
    }

    /// Returns the volume's entry in a node config.
    pub fn planned(&self) -> PlannedVolume {
        PlannedVolume { id: self.id, epoch: self.epoch, preparation: self.preparation }
    }

    fn orphan(&mut self, since: Timestamp, reason: OrphanReason) {
        self.usage = Usage::Orphaned { since, reason };
    }
}

impl From<StoredTable> for VolumeTable {
    fn from(stored: StoredTable) -> Self {
        Self(stored.into_iter().collect())
    }
}

impl From<VolumeTable> for StoredTable {
    fn from(table: VolumeTable) -> Self {
        table.0.into_iter().collect()
    }
}

impl VolumeTable {
    /// True if it is `other`, unchanged since it was cloned.
    pub(in crate::state) fn ptr_eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }

    /// Returns true if no volume is known.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all copies with their owners, by owner.
    pub fn iter(&self) -> impl Iterator<Item = (&VolumeOwner, &VolumeRecord)> {
        self.0.iter().flat_map(|(owner, records)| records.iter().map(move |record| (owner, record)))
    }

    /// Returns the copies of an owner, oldest first.
    pub fn of(&self, owner: &VolumeOwner) -> &[VolumeRecord] {
        self.0.get(owner).map_or(&[], Vec::as_slice)
    }

    /// Returns the attached volumes of an owner.
    pub fn attached(&self, owner: &VolumeOwner) -> impl Iterator<Item = &VolumeRecord> + use<'_> {
        self.of(owner).iter().filter(|record| record.is_attached())
    }

    /// Returns the node that an owner is pinned to by its volumes.
    pub fn pin(&self, owner: &VolumeOwner) -> Option<&Name> {
        self.attached(owner).next().map(|record| &record.node)
    }

    /// Returns the nodes that the replicas of a service are pinned to, by index.
    pub fn pins(&self, service: &ServiceName) -> BTreeMap<ReplicaIndex, Name> {
        self.owners_in(service).filter_map(|owner| Some((owner.index?, self.pin(owner)?.clone()))).collect()
    }

    /// Returns an unrecorded copy that may be newer than `record`, which is one of `owner`. Any key counts for a new volume,
    /// because its own may be misspelled.
    pub fn conflicting_copy(&self, owner: &VolumeOwner, record: &VolumeRecord) -> Option<&VolumeRecord> {
        let unrecorded = self.of(owner).iter().filter(|other| other.is_unrecorded());
        unrecorded.filter(|other| other.key == record.key || record.is_new()).max_by_key(|other| other.epoch)
    }

    /// Returns true if `record` is blocked until an operator resolves its conflict with another copy.
    pub(crate) fn is_contested(&self, owner: &VolumeOwner, record: &VolumeRecord) -> bool {
        (record.usage == Usage::Attached { contested: true } || record.is_new())
            && self.conflicting_copy(owner, record).is_some()
    }

    /// Returns the owners with this name: the job, or the replicas of the service.
    fn owners_in<'a>(&'a self, service: &'a ServiceName) -> impl Iterator<Item = &'a VolumeOwner> {
        let first = VolumeOwner { shared: false, service: service.clone(), index: None };
        self.0
            .range(first..)
            .map(|(owner, _)| owner)
            .take_while(move |owner| !owner.shared && owner.service == *service)
    }

    /// Changes the records of an owner.
    fn edit<T>(&mut self, owner: &VolumeOwner, edit: impl FnOnce(&mut Vec<VolumeRecord>) -> T) -> T {
        let mut records = self.of(owner).to_vec();
        let result = edit(&mut records);
        if records.is_empty() {
            self.0.remove(owner);
        } else if records != self.of(owner) {
            self.0.insert(owner.clone(), records);
        }
        result
    }
}

impl State {
    /// Returns the owner of the unshared volumes that `replica` uses.
    pub fn volume_owner(&self, replica: &ReplicaId) -> VolumeOwner {
        // The last replicas of a service or job are placed for a moment after it is gone from the spec.
        let is_job = self.is_job(&replica.service) || !self.services.contains_key(&replica.service);
        VolumeOwner::of(replica, is_job)
    }

    /// Returns the node that `replica` is pinned to, by its own volumes, those of its job, or shared ones.
    pub fn pinned_to(&self, replica: &ReplicaId) -> Option<&Name> {
        if self.volumes.is_empty() {
            return None;
        }
        self.pin_with(replica, self.placed_or_declared_unit(replica))
    }

    /// Returns the node that `replica` is pinned to when it runs `revision`.
    pub(crate) fn pin_of_revision(&self, replica: &ReplicaId, revision: Revision) -> Option<&Name> {
        if self.volumes.is_empty() {
            return None;
        }
        self.pin_with(replica, self.unit(&replica.service, revision).map(|planned| &*planned.unit))
    }

    fn pin_with(&self, replica: &ReplicaId, unit: Option<&Unit>) -> Option<&Name> {
        self.volumes.pin(&self.volume_owner(replica)).or_else(|| self.volumes.shared_pin(&replica.service, unit?))
    }

    /// Returns true if a job of this name is declared.
    pub(crate) fn is_job(&self, name: &ServiceName) -> bool {
        self.spec.as_ref().is_some_and(|spec| spec.jobs.contains_key(name))
    }

    /// Writes the volumes of the node's replicas into its config.
    pub(super) fn fill_volumes(&self, config: &mut NodeConfig) {
        config.recovering = self.recovery.is_some();
        self.fill_volume_moves(config);
        self.fill_backups(config);
        for (id, replica) in &mut config.replicas {
            let Some(planned) = config.units.get(&replica.revision).filter(|planned| planned.unit.is_pinned()) else {
                continue;
            };
            let user = self.volume_owner(id);
            let usable = planned.unit.local_volumes().filter_map(|key| {
                let (owner, recorded_key) = user.resolve(&planned.unit, key);
                let record = self.volumes.attached(&owner).find(|record| record.key == recorded_key)?;
                let is_usable = record.node == config.node && !self.volumes.is_contested(&owner, record);
                is_usable.then(|| (key.clone(), record.planned()))
            });
            replica.volumes = usable.collect();
            let copy = self.volumes.attached(&user).find_map(|record| record.store.as_ref());
            replica.lineage = copy.filter(|_| planned.unit.store.is_some()).map(|copy| copy.lineage);
        }
    }

    /// Returns the nodes whose configs may have changed since the volumes were `before`, with these moves and standbys.
    pub(super) fn nodes_with_changed_volumes(
        &self,
        before: &VolumeTable,
        moves_before: &VolumeMoves,
        standbys_before: &Standbys,
    ) -> BTreeSet<Name> {
        let owners = changed_keys(&before.0, &self.volumes.0);
        let records = owners.flat_map(|owner| before.of(owner).iter().chain(self.volumes.of(owner)));
        let mut nodes: BTreeSet<Name> = records.map(|record| record.node.clone()).collect();
        if !nodes.is_empty() || *moves_before != self.moves {
            nodes.extend(moves_before.values().chain(self.moves.values()).flat_map(VolumeMove::nodes).cloned());
        }
        for id in changed_keys(standbys_before, &self.standbys) {
            let both = standbys_before.get(id).into_iter().chain(self.standbys.get(id));
            nodes.extend(both.flat_map(|standby| self.standby_nodes(standby)).cloned());
        }
        nodes
    }
}
