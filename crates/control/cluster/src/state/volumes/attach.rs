//! Attaches, orphans and creates volumes as the spec and the placement change.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{OrphanReason, StateVersion, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_plan::{Epoch, Preparation, VolumeId};
use icefield_spec::{Name, ServiceName, Spec, Unit};

use super::groups::shared_by;
use super::{Usage, VolumeRecord, VolumeTable};
use crate::State;
use crate::state::event::{EventBatch, EventDetails, VolumeEvent};

/// Volumes that another service adopts, because it declares the name of one of them.
pub(super) struct Takeover {
    pub(super) from: VolumeOwner,
    pub(super) to: VolumeOwner,
    /// The volume with the name.
    pub(super) named: VolumeRecord,
}

impl VolumeTable {
    /// Returns the takeovers that `spec` requests.
    pub(super) fn takeovers(&self, spec: &Spec) -> Vec<Takeover> {
        let takeover = |(from, record): (&VolumeOwner, &VolumeRecord)| {
            let name = record.name.as_ref()?;
            let (service, _) = spec.services.iter().find(|(service, declared)| {
                service.namespace() == from.service.namespace()
                    && declared.named_volume.as_ref().is_some_and(|named| named.name == *name)
            })?;
            let to = VolumeOwner { service: service.clone(), ..from.clone() };
            (to != *from).then(|| Takeover { from: from.clone(), to, named: record.clone() })
        };
        self.iter().filter(|(_, record)| record.is_current()).filter_map(takeover).collect()
    }

    /// Transfers all volume copies of one owner to another.
    pub(super) fn transfer(&mut self, Takeover { from, to, .. }: &Takeover) {
        let records = self.edit(from, std::mem::take);
        self.edit(to, |own| own.extend(records));
    }
}

impl State {
    /// Brings the volumes in line with a new spec. `before` is the previous one.
    pub(in crate::state) fn declare_volumes(
        &mut self,
        version: StateVersion,
        before: Option<&Spec>,
        events: &mut EventBatch,
    ) {
        let Some(spec) = self.spec.clone() else { return };
        self.forget_finished_restores();
        if let Some(before) = before {
            self.volumes.remember_sizes(before);
        }
        for takeover in self.volumes.takeovers(&spec) {
            self.volumes.transfer(&takeover);
            self.transfer_backups(&takeover.from, &takeover.to.service, events.at());
            let Takeover { from: former, to: owner, named } = takeover;
            events.add(EventDetails::Volume(VolumeEvent::TakenOver { owner, former, node: named.node }));
        }
        let mut services: BTreeSet<ServiceName> = self.volumes.0.keys().map(|owner| owner.service.clone()).collect();
        services
            .extend(spec.services.iter().filter(|(_, service)| service.unit.is_pinned()).map(|(name, _)| name.clone()));
        self.attach_volumes(version, &services, events);

        for (user, unit) in spec.units() {
            for volume in shared_by(user, unit) {
                if before.and_then(|before| unit_in(before, user)) != Some(unit) {
                    self.volumes
                        .edit(&volume, |records| records.iter_mut().for_each(|record| record.detachable = false));
                }
            }
        }
        let owners: Vec<VolumeOwner> = self.volumes.0.keys().cloned().collect();
        for owner in owners {
            let Some(unit) = declared_unit(&spec, &owner) else { continue };
            if before.and_then(|before| declared_unit(before, &owner)) == Some(unit) {
                continue;
            }
            for key in unit.own_volumes() {
                // The permission to drop a key was for this release.
                self.volumes.edit(&owner, |records| {
                    records.iter_mut().filter(|record| record.key == *key).for_each(|record| record.detachable = false);
                });
            }
        }
    }

    /// Gives the replicas or jobs `services` the volumes that they need now, and orphans those that they do not.
    pub(in crate::state) fn attach_volumes(
        &mut self,
        version: StateVersion,
        services: &BTreeSet<ServiceName>,
        events: &mut EventBatch,
    ) {
        self.attach_shared_volumes(events);
        for service in services {
            self.fit_members(service);
            let owners: Vec<VolumeOwner> = self.volumes.owners_in(service).cloned().collect();
            for owner in &owners {
                self.attach_needed(owner, self.needed_keys(owner), events);
            }
            self.create_volumes(version, service, events);
            self.update_lineages(service, events.at());
            self.name_volumes(service);
        }
        self.abort_outdated_moves(events);
        self.update_backup_policies(services, events.at());
        self.abort_outdated_restores(events.at());
    }

    /// Returns the keys of the volumes that `owner` needs.
    ///
    /// # Errors
    /// The reason why it is not declared.
    fn needed_keys(&self, owner: &VolumeOwner) -> Result<BTreeSet<Name>, OrphanReason> {
        let declared = self.spec.as_deref().and_then(|spec| declared_unit(spec, owner));
        let mut units = vec![declared.ok_or(OrphanReason::Undeclared)?];
        if let Some(replica) = owner.replica() {
            if !self.keeps_volumes(&replica) {
                return Err(OrphanReason::ScaledDown);
            }
            // A rollout may still roll back. Units that are only kept for an undo do not count.
            if let Some(record) = self.services.get(&owner.service) {
                let live = record.units.iter().filter(|(revision, _)| !record.is_rollback_only(revision));
                units.extend(live.map(|(_, planned)| &*planned.unit));
            }
        }
        let placed = self.placed_replicas(owner).into_iter().filter_map(|replica| self.placed_unit(&replica));
        Ok(units.into_iter().chain(placed).flat_map(Unit::own_volumes).cloned().collect())
    }

    /// Returns the placed replicas that use the volumes of `owner`: the replica itself, the attempts of the job, or all that share it.
    pub(crate) fn placed_replicas(&self, owner: &VolumeOwner) -> Vec<ReplicaId> {
        if owner.shared {
            return self.placed_users(owner);
        }
        let Some(replica) = owner.replica() else {
            let attempts = self.placed.placement().service(owner.service.as_str());
            return attempts.map(|(index, _)| ReplicaId::new(owner.service.clone(), index)).collect();
        };
        if self.placed.get(&replica).is_some() { vec![replica] } else { Vec::new() }
    }

    /// Returns the unit that a replica is placed with.
    pub(crate) fn placed_unit(&self, replica: &ReplicaId) -> Option<&Unit> {
        Some(&self.unit(&replica.service, self.placed.get(replica)?.revision)?.unit)
    }

    /// Attaches the volumes of `owner` with the `needed` keys, and orphans its others.
    pub(super) fn attach_needed(
        &mut self,
        owner: &VolumeOwner,
        needed: Result<BTreeSet<Name>, OrphanReason>,
        events: &mut EventBatch,
    ) {
        self.volumes.edit(owner, |records| {
            for record in records {
                let reason = match &needed {
                    Ok(keys) if record.is_current() && !keys.contains(&record.key) => OrphanReason::Detached,
                    Err(reason) if record.is_attached() => *reason,
                    _ => continue,
                };
                record.orphan(events.at(), reason);
                let key = record.key.clone();
                let event = VolumeEvent::Orphaned { owner: owner.clone(), key, node: record.node.clone(), reason };
                events.add(EventDetails::Volume(event));
            }
        });
        if let Ok(needed) = needed {
            self.attach_orphans(owner, needed, events);
        }
    }

    /// Reattaches a declared owner's orphaned volumes, even if their node is gone: waiting is safer than starting empty.
    fn attach_orphans(&mut self, owner: &VolumeOwner, needed: BTreeSet<Name>, events: &mut EventBatch) {
        self.volumes.edit(owner, |records| {
            for key in needed {
                if records.iter().any(|record| record.is_attached() && record.key == key) {
                    continue;
                }
                let home = records.iter().find(|record| record.is_current()).map(|record| record.node.clone());
                let contested = records.iter().any(|record| record.is_unrecorded() && record.key == key);
                let candidates = records.iter_mut().filter(|record| {
                    let is_detached = record.orphan_reason() == Some(OrphanReason::Detached);
                    let is_at_home = home.as_ref().is_none_or(|home| *home == record.node);
                    record.key == key && (record.is_current() || is_detached && is_at_home)
                });
                let Some(record) = candidates.max_by_key(|record| record.is_current()) else { continue };
                record.usage = Usage::Attached { contested };
                record.detachable = false;
                let node = record.node.clone();
                events.add(EventDetails::Volume(VolumeEvent::Attached { owner: owner.clone(), key, node }));
            }
        });
    }

    /// Creates the volumes that the placed replicas of `service` lack.
    fn create_volumes(&mut self, version: StateVersion, service: &ServiceName, events: &mut EventBatch) {
        let of_service = self.services.get(service).into_iter().flat_map(|record| record.units.values());
        let of_job = self.jobs.get(service).into_iter().flat_map(|record| record.units.values());
        if !of_service.chain(of_job).any(|planned| planned.unit.is_pinned()) {
            return;
        }
        // By owner and key, because several replicas may lack the same shared volume.
        let mut missing = BTreeMap::new();
        for (index, assignment) in self.placed.placement().service(service.as_str()) {
            let replica = ReplicaId::new(service.clone(), index);
            let Some(unit) = self.placed_unit(&replica) else { continue };
            if !self.declares_replica(&replica) || self.pinned_to(&replica).is_some_and(|pin| *pin != assignment.node) {
                continue;
            }
            for key in unit.local_volumes() {
                let (owner, key) = self.volume_owner(&replica).resolve(unit, key);
                if self.volumes.attached(&owner).all(|record| record.key != key) {
                    missing.entry((owner, key)).or_insert_with(|| assignment.node.clone());
                }
            }
        }
        for ((owner, key), node) in missing {
            // Versions repeat after a restore, but not at the same time of day.
            let id = VolumeId::derive(&(version, events.at(), &owner, &key));
            let record = VolumeRecord::new(id, node, Epoch::FIRST, key, Usage::Attached { contested: false });
            let record = VolumeRecord { preparation: Some(Preparation::Create), ..record };
            self.volumes.edit(&owner, |records| records.push(record));
        }
    }

    /// Gives the volumes of a declared service the name that it declares for one of them, and takes it from the others.
    fn name_volumes(&mut self, service: &ServiceName) {
        let Some(declared) = self.spec.as_ref().and_then(|spec| spec.services.get(service)) else { return };
        let named = declared.named_volume.clone();
        let owners: Vec<VolumeOwner> = self.volumes.owners_in(service).cloned().collect();
        for owner in owners {
            self.volumes.edit(&owner, |records| {
                for record in records.iter_mut().filter(|record| record.is_current()) {
                    let own = named.as_ref().filter(|named| named.volume == record.key);
                    record.name = own.map(|named| named.name.clone());
                }
            });
        }
    }
}

/// Returns the unit that `spec` declares for the service or job of `owner`.
pub(super) fn declared_unit<'a>(spec: &'a Spec, owner: &VolumeOwner) -> Option<&'a Unit> {
    if owner.shared {
        return None;
    }
    match owner.index {
        Some(_) => spec.services.get(&owner.service).map(|service| &service.unit),
        None => spec.jobs.get(&owner.service).map(|job| &job.unit),
    }
}

/// Returns the unit of the service or job `name` in `spec`.
pub(super) fn unit_in<'a>(spec: &'a Spec, name: &ServiceName) -> Option<&'a Unit> {
    spec.services.get(name).map(|service| &service.unit).or_else(|| spec.jobs.get(name).map(|job| &job.unit))
}
