//! The volumes of stores, whose replicas hold copies of the same data.
//!
//! The rule of this module: all current volumes of a store have one lineage, and only one of them ever starts it.
//!
//! - The members of a store are the replicas with current volumes. A lower replica count removes none of them: the leader retires one
//!   at a time, and never the one that serves (`reconcile::stores`).
//! - A volume that leaves the store is never attached again by itself. A new member gets an empty volume, and copies the data.
//! - Whenever a single copy is left, by a retirement, a release or a restore, it becomes the seed of a new lineage.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{OrphanReason, StateVersion, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_spec::{Lineage, Membership, Name, ReplicaIndex, ServiceName, Spec, Store, Timestamp};
use serde::{Deserialize, Serialize};

use super::{VolumeRecord, VolumeTable};
use crate::state::event::{EventDetails, VolumeEvent};
use crate::state::{Effect, Rejection, State};

/// The part of a volume's record that ties it to its store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreCopy {
    /// The history that the data belongs to.
    pub lineage: Lineage,
    /// The immutable settings that the data was created with.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub immutable: BTreeMap<String, String>,
}

/// The reason why a store cannot run as declared on the data that it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the message of each variant describes it and its fields")]
pub enum StoreError {
    #[error(
        "that revision of {service} runs with {valid}, not with {count}; correct the file, or apply the earlier one again"
    )]
    Count { service: ServiceName, valid: String, count: u32 },
    #[error(
        "the data of {service} has {setting} = {fixed:?}, which cannot change to {declared:?}; change it back, or {}",
        if setting == "major version" { "name the current image in upgrade_from" } else { "declare a second service and copy the data into it" }
    )]
    Immutable { service: ServiceName, setting: String, fixed: String, declared: String },
    #[error(
        "{service} is stopped, so it is unknown which of its {copies} copies has the last writes; start it with {copies} replicas \
         before you lower their number"
    )]
    Stopped { service: ServiceName, copies: u32 },
}

impl VolumeTable {
    /// Returns the members of a store: its replicas with current volumes.
    pub fn members(&self, service: &ServiceName) -> BTreeMap<ReplicaIndex, &StoreCopy> {
        let copy =
            |owner| self.of(owner).iter().filter(|record| record.is_current()).find_map(|one| one.store.as_ref());
        self.owners_in(service).filter_map(|owner| Some((owner.index?, copy(owner)?))).collect()
    }

    /// Returns the members of a store that have its data.
    pub fn copies(&self, service: &ServiceName) -> BTreeMap<ReplicaIndex, &StoreCopy> {
        let mut members = self.members(service);
        members.retain(|_, copy| copy.lineage.membership != Membership::Joining);
        members
    }

    /// Returns all records of a service's replicas.
    pub(crate) fn of_service<'a>(
        &'a self,
        service: &'a ServiceName,
    ) -> impl Iterator<Item = (&'a VolumeOwner, &'a VolumeRecord)> {
        self.owners_in(service).flat_map(|owner| self.of(owner).iter().map(move |record| (owner, record)))
    }

    /// Checks that `store` can run with `count` replicas on the data of the service. Every change of a store's unit or count passes here.
    pub(in crate::state) fn check_store(
        &self,
        service: &ServiceName,
        store: &Store,
        count: u32,
    ) -> Result<(), StoreError> {
        if !store.allows(count) {
            return Err(StoreError::Count { service: service.clone(), valid: store.describe_replicas(), count });
        }
        self.check_data(service, store)
    }

    /// Like [`Self::check_store`], for a revision that is no longer declared. It may also run alone, as every seed must be able to.
    pub(in crate::state) fn check_former_store(
        &self,
        service: &ServiceName,
        store: &Store,
        count: u32,
    ) -> Result<(), StoreError> {
        if count == 1 { self.check_data(service, store) } else { self.check_store(service, store, count) }
    }

    fn check_data(&self, service: &ServiceName, store: &Store) -> Result<(), StoreError> {
        let records = self.of_service(service).map(|(_, record)| record);
        let mut with_data = records.filter(|record| record.is_current() && !record.is_new());
        with_data.try_for_each(|record| check_immutable(service, record, store))
    }

    /// Checks that the newest data of `source`, whose backups are about to be restored, fits `store`.
    pub(super) fn check_source(&self, source: &ServiceName, store: &Store) -> Result<(), StoreError> {
        let records = self.of_service(source).map(|(_, record)| record);
        let newest = records.max_by_key(|record| record.store.as_ref().map(|copy| copy.lineage.number));
        newest.map_or(Ok(()), |record| check_immutable(source, record, store))
    }

    /// Checks the stores of `spec` that differ from those of `before`.
    pub(super) fn check_stores(&self, before: &Spec, spec: &Spec) -> Result<(), StoreError> {
        for (name, service) in &spec.services {
            let former = before.services.get(name);
            let Some(store) = service.unit.store.as_ref().filter(|_| former != Some(service)) else { continue };
            self.check_store(name, store, service.replicas)?;
            let copies = u32::try_from(self.copies(name).len()).unwrap_or(u32::MAX);
            if (1..copies).contains(&service.replicas) && former.is_none_or(|former| former.replicas == 0) {
                return Err(StoreError::Stopped { service: name.clone(), copies });
            }
        }
        Ok(())
    }

    /// Returns a lineage number above all that `service` has had. It is the time, so that none repeats after a restore of this state.
    fn next_lineage(&self, service: &ServiceName, at: Timestamp) -> u64 {
        let known = self.of_service(service).filter_map(|(_, record)| Some(record.store.as_ref()?.lineage.number + 1));
        known.fold(at.millis(), u64::max)
    }

    fn edit_member(&mut self, service: &ServiceName, index: ReplicaIndex, edit: impl FnMut(&mut VolumeRecord)) {
        self.edit(&member(service, index), |records| {
            records.iter_mut().filter(|record| record.is_current()).for_each(edit);
        });
    }

    fn edit_lineage(&mut self, service: &ServiceName, index: ReplicaIndex, edit: impl Fn(&mut Lineage)) {
        self.edit_member(service, index, |record| record.store.iter_mut().for_each(|copy| edit(&mut copy.lineage)));
    }
}

pub(super) fn check_immutable(service: &ServiceName, record: &VolumeRecord, store: &Store) -> Result<(), StoreError> {
    for (setting, fixed) in record.store.iter().flat_map(|copy| &copy.immutable) {
        if let Some(declared) = store.immutable.get(setting).filter(|declared| *declared != fixed).cloned() {
            let (service, setting, fixed) = (service.clone(), setting.clone(), fixed.clone());
            return Err(StoreError::Immutable { service, setting, fixed, declared });
        }
    }
    Ok(())
}

fn member(service: &ServiceName, index: ReplicaIndex) -> VolumeOwner {
    VolumeOwner { shared: false, service: service.clone(), index: Some(index) }
}

impl State {
    /// Returns the store that the service `name` declares.
    pub fn store(&self, name: &ServiceName) -> Option<&Store> {
        self.spec.as_deref()?.store(name)
    }

    /// Returns the store that the volumes of `owner` belong to.
    pub(crate) fn store_of(&self, owner: &VolumeOwner) -> Option<&Store> {
        self.store(&owner.service).filter(|_| !owner.shared)
    }

    /// True if a store still has more members than are declared.
    pub(crate) fn is_shrinking(&self, name: &ServiceName) -> bool {
        let service = self.spec.as_ref().and_then(|spec| spec.services.get(name));
        service.zip(self.services.get(name)).is_some_and(|(service, record)| {
            service.unit.store.is_some() && record.own(service.replicas).len() > service.replicas as usize
        })
    }

    /// Makes the members of a store its regular replicas, and fills up to the declared count.
    pub(super) fn fit_members(&mut self, name: &ServiceName) {
        let Some(service) = self.spec.as_ref().and_then(|spec| spec.services.get(name)) else { return };
        let count = service.replicas;
        let Some(record) = self.services.get_mut(name).filter(|_| service.unit.store.is_some() && count > 0) else {
            return;
        };
        let mut own: BTreeSet<ReplicaIndex> = self.volumes.members(name).into_keys().collect();
        let mut others = record.own(count).into_iter().chain(ReplicaIndex::all());
        while own.len() < count as usize {
            own.extend(others.next());
        }
        record.rollout.advanced.retain(|index| own.contains(index));
        let good = record.good.and_then(|good| record.units.get(&good));
        // During a canary phase, new replicas would get the good revision.
        if record.rollout.is_in_progress() && good.is_some_and(|good| !good.unit.allows_replicas(count)) {
            let is_new = |index: &ReplicaIndex| self.placed.get(&ReplicaId::new(name.clone(), *index)).is_none();
            record.rollout.advanced.extend(own.iter().copied().filter(is_new));
        }
        record.set_own(own, count);
    }

    /// Gives each attached volume of a store its lineage, and records the immutable settings.
    pub(super) fn update_lineages(&mut self, name: &ServiceName, at: Timestamp) {
        let Some((record, declared)) = self.services.get(name).zip(self.store(name)) else { return };
        // A revision that has not worked yet says nothing about existing data.
        let proven = record.good.and_then(|good| record.units.get(&good)?.unit.store.as_ref());
        let (proven, declared) = (proven.map(|store| store.immutable.clone()), declared.immutable.clone());
        let indexes: Vec<ReplicaIndex> = self.volumes.pins(name).into_keys().collect();
        let has_data = |index: &ReplicaIndex| self.volumes.attached(&member(name, *index)).any(|one| !one.is_new());
        let (with_data, empty): (Vec<ReplicaIndex>, _) = indexes.iter().copied().partition(has_data);
        for index in with_data.iter().chain(&empty).copied() {
            let mut copy = self.volumes.members(name).remove(&index).cloned().unwrap_or_else(|| {
                let other = self.volumes.copies(name).into_values().next();
                let (number, membership) = match other {
                    // Nothing is known about this data, so its number must not outrank the one that the program has stored.
                    None if with_data.contains(&index) && indexes.len() == 1 => (0, Membership::Seed),
                    None if with_data.contains(&index) => (0, Membership::Member),
                    None => (self.volumes.next_lineage(name, at), Membership::Initial),
                    Some(other) if with_data.contains(&index) => (other.lineage.number, Membership::Member),
                    Some(other) => (other.lineage.number, Membership::Joining),
                };
                let immutable = other.map_or(&declared, |other| &other.immutable).clone();
                StoreCopy { lineage: Lineage { number, membership }, immutable }
            });
            if empty.contains(&index) && copy.lineage.membership == Membership::Initial {
                copy.immutable.clone_from(&declared);
            } else {
                for (setting, value) in proven.iter().flatten() {
                    copy.immutable.entry(setting.clone()).or_insert_with(|| value.clone());
                }
                // A revision that does not declare a setting may convert the data.
                copy.immutable.retain(|setting, _| declared.contains_key(setting));
            }
            self.volumes.edit_member(name, index, |record| record.store = Some(copy.clone()));
        }
        let copies = self.volumes.copies(name);
        let Some(number) = copies.values().map(|copy| copy.lineage.number).max() else { return };
        let is_shared = copies.len() > 1;
        for index in self.volumes.owners_in(name).filter_map(|owner| owner.index).collect::<Vec<_>>() {
            self.volumes.edit_member(name, index, |record| match &mut record.store {
                Some(StoreCopy { lineage, .. }) => {
                    lineage.number = number;
                    if is_shared && lineage.membership != Membership::Joining {
                        lineage.membership = Membership::Member;
                    }
                }
                // It was scaled down before the service became a store.
                None => record.orphan(at, OrphanReason::Retired),
            });
        }
    }

    /// Records that a replica has copied the data of its store.
    pub(super) fn admit_member(&mut self, at: Timestamp, replica: &ReplicaId) -> Effect {
        self.volumes.edit_lineage(&replica.service, replica.index, |lineage| lineage.membership = Membership::Member);
        self.update_lineages(&replica.service, at);
        let owner = self.volume_owner(replica);
        self.log(at, EventDetails::Volume(VolumeEvent::Joined { owner }));
        Effect::Basis
    }

    /// Removes a member from a store that has too many.
    pub(super) fn retire_member(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        replica: &ReplicaId,
    ) -> Result<Effect, Rejection> {
        let owner = self.volume_owner(replica);
        self.volumes.edit_member(&replica.service, replica.index, |record| record.orphan(at, OrphanReason::Retired));
        if let Some(record) = self.services.get_mut(&replica.service) {
            record.rollout.stepped = at;
        }
        self.log(at, EventDetails::Volume(VolumeEvent::Retired { owner: owner.clone() }));
        self.reseed(version, at, &replica.service);
        self.place_again(version, at, &owner, None, "its store has fewer replicas")
    }

    /// Starts a new lineage unless several copies are left. Call it when a volume has left a store, or has been replaced.
    pub(super) fn reseed(&mut self, version: StateVersion, at: Timestamp, name: &ServiceName) {
        let copies: Vec<ReplicaIndex> = self.volumes.copies(name).into_keys().collect();
        if copies.len() > 1 || self.store(name).is_none() {
            return;
        }
        // The joining replicas may have begun to copy the previous lineage.
        let seed = copies.first().copied();
        let removed = self.orphan_members(version, at, name, seed, OrphanReason::Retired);
        self.refresh_node_configs(removed.iter().map(|(_, node)| node));
        let Some(seed) = seed else { return };
        let number = self.volumes.next_lineage(name, at);
        self.volumes.edit_lineage(name, seed, |lineage| {
            lineage.number = number;
            if lineage.membership == Membership::Member {
                lineage.membership = Membership::Seed;
            }
        });
        self.log(at, EventDetails::Volume(VolumeEvent::Seeded { owner: member(name, seed) }));
        // A program that expects others must learn that they are gone, unless a rollout is about to replace it by one that does not.
        let running = self.placed_unit(&ReplicaId::new(name.clone(), seed)).and_then(|unit| unit.store.as_ref());
        if running.is_some_and(Store::is_replicated) && self.target_store(name).is_some_and(Store::is_replicated) {
            self.request_restarts(version, at, name, &[seed]);
        }
    }

    /// Restarts a seed that is rolled back to a revision for more replicas. If its agent could not start the other revision, it has kept
    /// the process that waits for its peers.
    pub(in crate::state) fn restart_seed(&mut self, version: StateVersion, at: Timestamp, name: &ServiceName) {
        let copies: Vec<ReplicaIndex> = self.volumes.copies(name).into_keys().collect();
        let is_single = self.store(name).is_some_and(|store| !store.is_replicated());
        if is_single && copies.len() == 1 && self.target_store(name).is_some_and(Store::is_replicated) {
            self.request_restarts(version, at, name, &copies);
        }
    }

    fn target_store(&self, name: &ServiceName) -> Option<&Store> {
        self.services.get(name)?.target_unit()?.store.as_ref()
    }

    /// Makes the attached volumes of `owner` the only copy of its store. Returns the other replicas that it has taken off their nodes.
    pub(super) fn make_seed(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        owner: &VolumeOwner,
    ) -> Vec<(ReplicaId, Name)> {
        let Some((store, index)) = self.store_of(owner).zip(owner.index) else { return Vec::new() };
        let name = &owner.service;
        let lineage = Lineage { number: self.volumes.next_lineage(name, at), membership: Membership::Seed };
        let copy = StoreCopy { lineage, immutable: store.immutable.clone() };
        self.volumes.edit_member(name, index, |record| record.store = Some(copy.clone()));
        self.orphan_members(version, at, name, Some(index), OrphanReason::Replaced)
    }

    /// Orphans the volumes of all members but `kept`, and takes them off their nodes. Returns those that were placed.
    fn orphan_members(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        name: &ServiceName,
        kept: Option<ReplicaIndex>,
        reason: OrphanReason,
    ) -> Vec<(ReplicaId, Name)> {
        let others: Vec<ReplicaIndex> =
            self.volumes.members(name).into_keys().filter(|one| Some(*one) != kept).collect();
        let mut removed = Vec::new();
        for index in others {
            self.volumes.edit_member(name, index, |record| record.orphan(at, reason));
            let replica = ReplicaId::new(name.clone(), index);
            if let Some(node) = self.placed.get(&replica).map(|assignment| assignment.node.clone()) {
                self.record_former_holder(&replica, &node);
                self.placed.remove(version, &replica);
                removed.push((replica, node));
            }
        }
        removed
    }
}
