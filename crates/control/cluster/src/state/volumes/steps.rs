//! The commands that change volumes: those of operators, and the leader's record of what nodes report.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{OrphanReason, StateVersion, VolumeChoice, VolumeDetach, VolumeFault, VolumeOwner, VolumeRemoval};
use icefield_placement::{Change, ChangeKind, ReplicaId};
use icefield_plan::{Epoch, Preparation, StandbyId, VolumeId};
use icefield_spec::{Name, Timestamp};
use serde::{Deserialize, Serialize};

use super::attach::{declared_unit, unit_in};
use super::stores::check_immutable;
use super::{MoveAbort, Standby, Usage, VolumeRecord};
use crate::state::event::{EventBatch, EventDetails, VolumeEvent};
use crate::state::{Effect, Rejection, State, VolumeRejection};

/// A change of volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeStep {
    /// Releases an owner's volumes; the data stays on its node. The owner gets empty volumes.
    Release {
        /// The replica or job that owns the volumes.
        owner: VolumeOwner,
    },
    /// Chooses the copies on one node as their owner's data, and releases the others.
    Use(VolumeChoice),
    /// Allows the next release to drop a volume.
    Detach(VolumeDetach),
    /// Begins to delete orphaned volumes. Nothing may use them from now on.
    Remove(VolumeRemoval),
    /// Begins to move a replica's volumes to another node.
    Move {
        /// The replica or job that owns the volumes.
        owner: VolumeOwner,
        /// The destination node.
        node: Name,
    },
    /// Stops the replicas of a move once the destination has caught up with each volume.
    BeginCutover {
        /// The replica whose volumes are being moved.
        replica: ReplicaId,
        /// The [`super::VolumeMove::number`].
        number: StateVersion,
    },
    /// Completes a move once the destination has a copy of each volume.
    CompleteMove {
        /// The replica whose volumes are being moved.
        replica: ReplicaId,
        /// The [`super::VolumeMove::number`].
        number: StateVersion,
        /// The time up to which a standby that has failed over has all writes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        copied_at: Option<Timestamp>,
    },
    /// Records, changes or drops a standby.
    SetStandby {
        /// The version of the state that this was decided from.
        seen: StateVersion,
        /// The standby's ID.
        id: StandbyId,
        /// Its record; `None` to drop it.
        standby: Option<Box<Standby>>,
    },
    /// Begins to move volumes to their standby, without the writes since its last copy.
    FailOver {
        /// The version of the state that this was decided from.
        seen: StateVersion,
        /// An owner of the volumes.
        owner: VolumeOwner,
    },
    /// Aborts a move.
    AbortMove {
        /// The replica whose volumes are being moved.
        replica: ReplicaId,
        /// The [`super::VolumeMove::number`].
        number: StateVersion,
        /// The reason why the move is aborted.
        reason: MoveAbort,
    },
    /// Records that a joining replica of a store has the data.
    Admit {
        /// The version of the state that this was decided from.
        seen: StateVersion,
        /// The new member.
        replica: ReplicaId,
    },
    /// Removes a member from a store that has more than are declared. Its volumes stay as orphans.
    Retire {
        /// The version of the state that this was decided from.
        seen: StateVersion,
        /// The member.
        replica: ReplicaId,
    },
    /// Records what nodes report about their disks.
    Sync {
        /// The version of the state that the reports were compared with.
        seen: StateVersion,
        /// The changes.
        updates: Vec<VolumeUpdate>,
    },
    /// Ends the recovery after a restore.
    Resume {
        /// The replicas with volumes that nodes have although they are not placed there, each with its node.
        unplanned: Vec<(ReplicaId, Name)>,
    },
}

/// A change of one copy's record that follows from its node's report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeUpdate {
    /// Adds the record, or replaces the one with the same ID and node.
    Put(VolumeOwner, VolumeRecord),
    /// Drops the record of a copy that was deleted.
    Forget(VolumeOwner, VolumeRecord),
}

impl State {
    pub(in crate::state) fn volume_step(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        step: VolumeStep,
    ) -> Result<Effect, Rejection> {
        match step {
            VolumeStep::Release { owner } => self.release_volumes(version, at, &owner),
            VolumeStep::Use(choice) if self.chooses_standby(&choice)? => self.fail_over(version, at, &choice.owner),
            VolumeStep::Use(choice) => self.use_volumes(version, at, &choice),
            VolumeStep::Detach(detach) => self.allow_detach(at, detach),
            VolumeStep::Remove(removal) => self.remove_volumes(&removal),
            VolumeStep::Move { owner, node } => self.begin_move(version, at, &owner, node),
            VolumeStep::BeginCutover { replica, number } => Ok(self.begin_cutover(at, &replica, number)),
            VolumeStep::CompleteMove { replica, number, copied_at } => {
                Ok(self.complete_move(version, at, &replica, number, copied_at))
            }
            VolumeStep::SetStandby { seen, id, standby } => {
                self.check_basis(seen).map(|()| self.set_standby(at, id, standby.map(|standby| *standby)))
            }
            VolumeStep::FailOver { seen, owner } => {
                self.check_basis(seen).and_then(|()| self.fail_over(version, at, &owner))
            }
            VolumeStep::AbortMove { replica, number, reason } => Ok(self.abort_move(at, &replica, number, reason)),
            VolumeStep::Admit { seen, replica } => self.check_basis(seen).map(|()| self.admit_member(at, &replica)),
            VolumeStep::Retire { seen, replica } => {
                self.check_basis(seen).and_then(|()| self.retire_member(version, at, &replica))
            }
            VolumeStep::Sync { seen, updates } => self.check_basis(seen).map(|()| self.sync_volumes(at, updates)),
            VolumeStep::Resume { unplanned } => self.end_recovery(version, at, &unplanned),
        }
    }

    fn release_volumes(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        owner: &VolumeOwner,
    ) -> Result<Effect, Rejection> {
        let is_claim = |record: &VolumeRecord| record.is_current() || record.is_unrecorded();
        let nodes: BTreeSet<Name> =
            self.volumes.of(owner).iter().filter(|record| is_claim(record)).map(|record| record.node.clone()).collect();
        if nodes.is_empty() {
            return Err(self.no_volumes(owner).into());
        }
        if let Some(node) = self.in_service_on(owner) {
            return Err(VolumeRejection::InService { owner: owner.clone(), node: node.clone() }.into());
        }
        self.check_not_moving(owner)?;
        self.check_not_restoring(owner)?;
        let is_member = self.volumes.of(owner).iter().any(|record| record.is_current() && record.store.is_some());
        self.volumes.edit(owner, |records| {
            for record in records.iter_mut().filter(|record| is_claim(record)) {
                record.orphan(at, OrphanReason::Released);
            }
        });
        self.log(at, EventDetails::Volume(VolumeEvent::Released { owner: owner.clone(), nodes }));
        if is_member {
            self.reseed(version, at, &owner.service);
        }
        self.place_again(version, at, owner, None, "its volumes were released")
    }

    /// Returns the rejection for an owner without volumes, which points to its shared ones.
    pub(super) fn no_volumes(&self, owner: &VolumeOwner) -> VolumeRejection {
        let unit = self.spec.as_ref().and_then(|spec| declared_unit(spec, owner));
        match unit.and_then(|unit| unit.shared_volumes().next()) {
            Some(name) => {
                VolumeRejection::OnlyShared { owner: owner.clone(), shared: VolumeOwner::shared(&owner.service, name) }
            }
            None => VolumeRejection::NoVolumes { owner: owner.clone() },
        }
    }

    /// Returns the node on which `owner` is placed with its data, if nothing keeps it from running there.
    fn in_service_on(&self, owner: &VolumeOwner) -> Option<&Name> {
        let node = self.volumes.pin(owner)?;
        let stays = self.nodes.get(node).is_some_and(|record| !record.lost && !record.draining);
        let has_data = self.volumes.attached(owner).all(|record| record.fault.is_none() && !record.is_new());
        // After a restore, the placement may be outdated.
        let is_placed = !self.placed_replicas(owner).is_empty() && self.recovery.is_none();
        (stays && has_data && is_placed).then_some(node)
    }

    fn use_volumes(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        choice: &VolumeChoice,
    ) -> Result<Effect, Rejection> {
        let VolumeChoice { owner, node, .. } = choice;
        let chosen = self.choose(choice)?;
        self.check_not_moving(owner)?;
        self.check_not_restoring(owner)?;
        let is_chosen = |record: &VolumeRecord| record.node == *node && chosen.contains_key(&record.id);
        let is_replaced =
            |record: &VolumeRecord| !is_chosen(record) && self.volumes.conflicting_copy(owner, record).is_none();
        if self.in_service_on(owner).is_some() && self.volumes.attached(owner).any(is_replaced) {
            return Err(VolumeRejection::HasOthers { owner: owner.clone() }.into());
        }
        let starts_lineage = self.starts_lineage(choice, is_chosen)?;
        self.volumes.edit(owner, |records| {
            for record in records {
                if is_chosen(record) {
                    record.epoch = chosen[&record.id];
                    record.preparation = Some(if record.is_new() { Preparation::Create } else { Preparation::Adopt });
                    record.fault = None;
                    record.usage = Usage::Attached { contested: false };
                } else if record.is_current() || record.is_unrecorded() {
                    let is_copy = chosen.contains_key(&record.id);
                    record.orphan(at, if is_copy { OrphanReason::Outdated } else { OrphanReason::Released });
                }
            }
        });
        self.log(at, EventDetails::Volume(VolumeEvent::Chosen { owner: owner.clone(), node: node.clone() }));
        if starts_lineage {
            let removed = self.make_seed(version, at, owner);
            self.refresh_node_configs(removed.iter().map(|(_, node)| node));
        }
        self.place_again(version, at, owner, Some(node), &format!("its volumes on {node} were chosen"))
    }

    /// Returns true if the chosen volumes become the only copy of a store: they have left it before, and cannot rejoin its members.
    fn starts_lineage(
        &self,
        VolumeChoice { owner, allow_outdated, .. }: &VolumeChoice,
        is_chosen: impl Fn(&VolumeRecord) -> bool,
    ) -> Result<bool, Rejection> {
        let former = self.volumes.of(owner).iter().find(|record| is_chosen(record) && !record.is_current());
        let Some((store, record)) = self.store_of(owner).zip(former) else { return Ok(false) };
        let Some(chosen) = &record.store else { return Ok(false) };
        check_immutable(&owner.service, record, store).map_err(VolumeRejection::Store)?;
        let mut others = self.volumes.copies(&owner.service);
        others.retain(|index, _| Some(*index) != owner.index);
        match others.values().next() {
            Some(other) if other.lineage.number == chosen.lineage.number => Ok(false),
            Some(_) if !allow_outdated => Err(VolumeRejection::OlderLineage { owner: owner.clone() }.into()),
            _ => Ok(true),
        }
    }

    /// Returns the volumes that `choice` means, one for each key, with the epoch that makes the copy there the newest.
    fn choose(&self, choice: &VolumeChoice) -> Result<BTreeMap<VolumeId, Epoch>, VolumeRejection> {
        let owner = || choice.owner.clone();
        let node = || choice.node.clone();
        let all = self.volumes.of(&choice.owner);
        let is_candidate =
            |record: &&VolumeRecord| record.usage != Usage::Removing && (record.is_attached() || !record.is_new());
        let there = || all.iter().filter(is_candidate).filter(|record| record.node == choice.node);
        if !there().any(|record| choice.id.is_none_or(|id| id == record.id)) {
            return Err(VolumeRejection::NotThere { owner: owner(), node: node() });
        }
        let mut chosen = BTreeMap::new();
        for key in there().map(|record| &record.key).collect::<BTreeSet<_>>() {
            let mut candidates: Vec<&VolumeRecord> = there().filter(|record| record.key == *key).collect();
            if let Some(named) = candidates.iter().copied().find(|record| Some(record.id) == choice.id) {
                candidates = vec![named];
            }
            // A volume that only waits for this choice has no data.
            if candidates.len() > 1 {
                candidates.retain(|record| !record.is_new());
            }
            let [record] = candidates[..] else {
                let ids = there().filter(|record| record.key == *key).map(|record| record.id).collect();
                return Err(VolumeRejection::Ambiguous { owner: owner(), node: node(), key: key.clone(), ids });
            };
            if record.fault == Some(VolumeFault::Missing) {
                return Err(VolumeRejection::Faulty { owner: owner(), node: node(), fault: VolumeFault::Missing });
            }
            let newest =
                all.iter().filter(|other| other.id == record.id).max_by_key(|other| other.epoch).unwrap_or(record);
            let newer_on = match &record.fault {
                Some(VolumeFault::SentTo(other)) => Some(other),
                _ => (newest.epoch > record.epoch).then_some(&newest.node),
            };
            if !choice.allow_outdated
                && let Some(newer) = newer_on
            {
                return Err(VolumeRejection::Outdated { owner: owner(), node: node(), newer: newer.clone() });
            }
            let unit = self.spec.as_ref().and_then(|spec| declared_unit(spec, &choice.owner));
            let is_dropped = unit.is_some_and(|unit| unit.own_volumes().all(|declared| declared != key));
            if record.is_unrecorded() && is_dropped && !record.detachable {
                return Err(VolumeRejection::Undeclared { owner: owner(), key: key.clone() });
            }
            // A copy that was sent has the next epoch, even if no node has reported it.
            let known =
                if newer_on.is_some() { newest.epoch.max(self.epoch_after(record.epoch)) } else { newest.epoch };
            chosen.insert(record.id, self.epoch_after(known));
        }
        // Otherwise the owner would get an empty volume for this key.
        let mut needed = all.iter().filter(|record| record.is_current() && !record.is_new() && !record.detachable);
        match needed.find(|record| there().all(|other| other.key != record.key)) {
            Some(record) => Err(VolumeRejection::Incomplete { owner: owner(), node: node(), key: record.key.clone() }),
            None => Ok(chosen),
        }
    }

    /// Takes the replicas of `owner` off all nodes but `keep`, and gives it the volumes that it needs now.
    pub(super) fn place_again(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        owner: &VolumeOwner,
        keep: Option<&Name>,
        reason: &str,
    ) -> Result<Effect, Rejection> {
        let removal = |replica: ReplicaId| {
            let from =
                self.placed.get(&replica).map(|assignment| &assignment.node).filter(|node| Some(*node) != keep)?;
            Some(Change { kind: ChangeKind::Remove { from: from.clone() }, replica, reason: reason.to_owned() })
        };
        let changes = self.placed_replicas(owner).into_iter().filter_map(removal).collect();
        self.place(version, at, self.basis, changes)?;
        let mut events = EventBatch::new(at);
        self.attach_volumes(version, &[owner.service.clone()].into(), &mut events);
        self.log_all(events);
        Ok(Effect::Basis)
    }

    fn allow_detach(
        &mut self,
        at: Timestamp,
        VolumeDetach { service, key }: VolumeDetach,
    ) -> Result<Effect, Rejection> {
        let shared = self.spec.as_ref().and_then(|spec| unit_in(spec, &service)?.volumes.get(&key)?.shared.clone());
        let mut owners: Vec<VolumeOwner> = match &shared {
            Some(name) => vec![VolumeOwner::shared(&service, name)],
            None => self.volumes.owners_in(&service).cloned().collect(),
        };
        let recorded_key = shared.as_ref().unwrap_or(&key);
        let is_it =
            |record: &VolumeRecord| (record.is_current() || record.is_unrecorded()) && record.key == *recorded_key;
        owners.retain(|owner| self.volumes.of(owner).iter().any(is_it));
        if owners.is_empty() {
            return Err(VolumeRejection::NoSuchKey { service, key }.into());
        }
        for owner in &owners {
            self.volumes.edit(owner, |records| {
                records.iter_mut().filter(|record| is_it(record)).for_each(|record| record.detachable = true);
            });
        }
        self.log(at, EventDetails::Volume(VolumeEvent::Detachable { service, key }));
        Ok(Effect::Basis)
    }

    fn remove_volumes(&mut self, VolumeRemoval { owner, node, id }: &VolumeRemoval) -> Result<Effect, Rejection> {
        if self.recovery.is_some() {
            return Err(VolumeRejection::Recovering.into());
        }
        let is_meant = |record: &VolumeRecord| record.node == *node && id.is_none_or(|id| id == record.id);
        let meant: Vec<&VolumeRecord> = self.volumes.of(owner).iter().filter(|record| is_meant(record)).collect();
        if meant.is_empty() {
            return Err(VolumeRejection::NotThere { owner: owner.clone(), node: node.clone() }.into());
        }
        if meant.iter().all(|record| record.is_attached()) {
            return Err(VolumeRejection::InUse { owner: owner.clone(), node: node.clone() }.into());
        }
        let is_missing = |record: &VolumeRecord| record.fault == Some(VolumeFault::Missing);
        let missing = self.volumes.of(owner).iter().find(|current| {
            current.is_current()
                && is_missing(current)
                && meant.iter().any(|copy| copy.id == current.id && !is_missing(copy))
        });
        if let Some(missing) = missing {
            return Err(VolumeRejection::CurrentCopyMissing { owner: owner.clone(), node: missing.node.clone() }.into());
        }
        self.volumes.edit(owner, |records| {
            let orphans = records.iter_mut().filter(|record| is_meant(record) && !record.is_attached());
            orphans.for_each(|record| record.usage = Usage::Removing);
        });
        Ok(Effect::Basis)
    }

    fn sync_volumes(&mut self, at: Timestamp, updates: Vec<VolumeUpdate>) -> Effect {
        let mut events = EventBatch::new(at);
        for update in updates {
            let (VolumeUpdate::Put(owner, record) | VolumeUpdate::Forget(owner, record)) = &update;
            let is_forgotten = matches!(update, VolumeUpdate::Forget(..));
            let before = self.volumes.edit(owner, |records| {
                let position = records.iter().position(|own| own.id == record.id && own.node == record.node);
                let before = position.map(|position| records.remove(position));
                if !is_forgotten {
                    records.insert(position.unwrap_or(records.len()), record.clone());
                }
                before
            });
            let owner = owner.clone();
            let key = record.key.clone();
            let node = record.node.clone();
            let event = match before {
                _ if is_forgotten => VolumeEvent::Removed { owner, key, node },
                Some(before) if before.fault != record.fault && record.is_attached() => {
                    VolumeEvent::Checked { owner, key, node, fault: record.fault.clone() }
                }
                Some(before) if before.usage == record.usage => continue,
                _ => VolumeEvent::Found { owner, key, node, epoch: record.epoch },
            };
            events.add(EventDetails::Volume(event));
        }
        self.log_all(events);
        Effect::Basis
    }
}
