//! Restores: list the snapshots, write new volumes, stop the users of the previous ones, and switch all at once.
//!
//! No volume's record changes before the switch, so an abort at any point leaves the replicas with their data.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{
    BackupCause, BackupFailure, OrphanReason, RestorePhase, RestoreRequest, RestoreStatus, RestoredVolume,
    StateVersion, VolumeOwner,
};
use icefield_placement::ReplicaId;
use icefield_plan::{BackupAction, Epoch, Preparation, VolumeId};
use icefield_spec::{Name, ServiceName, Timestamp};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::record::FIRST_BACKUP_DELAY;
use super::sources::ChosenSnapshot;
use super::{BackupSubject, TaskRecord};
use crate::state::event::EventBatch;
use crate::state::{BackupEvent, BackupRejection, Rejection, State, Usage, VolumeRecord, VolumeRejection};

/// The maximum number of orphaned copies of one volume before a restore, which adds another.
const MAX_ORPHANED_COPIES: usize = 20;

/// The maximum number of volumes of aborted restores that are remembered.
const MAX_ABANDONED: usize = 1_000;

/// The volumes and nodes of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePlan {
    pub(crate) request: RestoreRequest,
    /// The node of each owner afterwards. One without backups is listed if its group changes the node.
    #[serde(with = "super::pairs")]
    pub(crate) nodes: OrdMap<VolumeOwner, Name>,
    pub(crate) volumes: Vec<VolumeToRestore>,
}

/// A new volume that a restore writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeToRestore {
    pub(crate) id: VolumeId,
    pub(crate) owner: VolumeOwner,
    pub(crate) key: Name,
    pub(crate) node: Name,
    /// The volume whose backups are read.
    pub(crate) source: BackupSubject,
}

/// A restore in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restore {
    pub(crate) plan: RestorePlan,
    pub(crate) since: Timestamp,
    /// The sources whose current repositories are still to be read.
    pub(crate) unlisted: BTreeSet<BackupSubject>,
    /// The snapshot of each volume, once all sources are listed.
    pub(crate) snapshots: BTreeMap<VolumeId, ChosenSnapshot>,
    /// The volumes that are not complete yet.
    pub(crate) unwritten: BTreeSet<VolumeId>,
}

impl RestorePlan {
    /// Returns true if the restore writes the volume `key` of `owner`.
    pub(crate) fn writes(&self, owner: &VolumeOwner, key: &Name) -> bool {
        self.volumes.iter().any(|volume| volume.owner == *owner && volume.key == *key)
    }

    /// Returns true if `replica` uses a volume of one of the owners, or is in a store with one.
    pub(crate) fn affects(&self, state: &State, replica: &ReplicaId) -> bool {
        state.volume_owners(replica).iter().any(|owner| self.replaces(state, owner))
    }

    fn replaces(&self, state: &State, owner: &VolumeOwner) -> bool {
        self.nodes.contains_key(owner)
            || state.store_of(owner).is_some()
                && self.nodes.keys().any(|one| !one.shared && one.service == owner.service)
    }

    /// Returns the owners whose volumes the restore replaces, some of them twice.
    pub(crate) fn replaced_owners<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a VolumeOwner> {
        let members = self.nodes.keys().flat_map(|owner| state.volumes.owners_in(&owner.service));
        self.nodes.keys().chain(members.filter(|owner| self.replaces(state, owner)))
    }
}

impl Restore {
    pub(crate) fn phase(&self) -> RestorePhase {
        if !self.unlisted.is_empty() {
            RestorePhase::Listing
        } else if self.unwritten.is_empty() {
            RestorePhase::Stopping
        } else {
            RestorePhase::Downloading
        }
    }

    /// Returns the status without progress. Its volumes are in the order of the plan.
    pub(crate) fn status(&self, phase: RestorePhase) -> RestoreStatus {
        let volumes = self.plan.volumes.iter().map(|volume| volume.status(self.snapshots.get(&volume.id)));
        RestoreStatus { owner: self.plan.request.owner.clone(), since: self.since, phase, volumes: volumes.collect() }
    }
}

impl VolumeToRestore {
    pub(crate) fn status(&self, chosen: Option<&ChosenSnapshot>) -> RestoredVolume {
        RestoredVolume {
            owner: self.owner.clone(),
            key: self.key.clone(),
            node: self.node.clone(),
            snapshot: chosen.map(|chosen| chosen.snapshot.clone()),
            progress: None,
        }
    }
}

impl State {
    /// Returns the restore that is replacing volumes of `owner`.
    pub(crate) fn restore_of(&self, owner: &VolumeOwner) -> Option<&Restore> {
        self.backups
            .restores
            .values()
            .find(|Restore { plan, .. }| plan.replaces(self, owner) || plan.nodes.keys().any(|one| one.overlaps(owner)))
    }

    /// Returns true if `replica` is left out of its node's config, because its volumes are about to be replaced.
    pub(crate) fn is_stopped_for_restore(&self, replica: &ReplicaId) -> bool {
        let mut restores = self.backups.restores.values();
        restores.any(|restore| restore.phase() == RestorePhase::Stopping && restore.plan.affects(self, replica))
    }

    /// Checks that a restore can begin, apart from the rules of placement.
    ///
    /// # Errors
    /// It conflicts with a move, another restore or the recovery, or a node is unavailable.
    pub(crate) fn check_restore(&self, plan: &RestorePlan) -> Result<(), Rejection> {
        for (owner, node) in &plan.nodes {
            self.check_not_moving(owner)?;
            self.check_not_restoring(owner)?;
            if !self.is_available(node) {
                return Err(BackupRejection::NodeUnavailable { node: node.clone() }.into());
            }
            // Agents stop no replica with volumes during the recovery.
            let is_intact = self.volumes.pin(owner).is_some_and(|pin| self.is_available(pin))
                && self.volumes.attached(owner).all(|record| record.fault.is_none() && !record.is_new());
            if self.recovery.is_some() && is_intact {
                return Err(BackupRejection::Recovering { owner: owner.clone() }.into());
            }
        }
        self.check_not_restoring(&plan.request.owner)?;
        for VolumeToRestore { owner, key, source, .. } in &plan.volumes {
            if let Some(store) = self.store_of(owner) {
                self.volumes.check_source(&source.owner.service, store).map_err(VolumeRejection::Store)?;
            }
            let copies = self.volumes.of(owner).iter().filter(|record| record.key == *key && !record.is_unrecorded());
            if copies.count() > MAX_ORPHANED_COPIES {
                return Err(BackupRejection::TooManyOrphans { owner: owner.clone() }.into());
            }
        }
        if self.is_restore_outdated(plan) {
            return Err(BackupRejection::Undeclared { owner: plan.request.owner.clone() }.into());
        }
        Ok(())
    }

    pub(in crate::state::volumes) fn check_not_restoring(&self, owner: &VolumeOwner) -> Result<(), VolumeRejection> {
        match self.restore_of(owner) {
            Some(_) => Err(VolumeRejection::Restoring { owner: owner.clone() }),
            None => Ok(()),
        }
    }

    /// Returns true if the plan no longer fits the spec: it writes an undeclared volume, splits a group, or lacks a replica.
    fn is_restore_outdated(&self, plan: &RestorePlan) -> bool {
        let is_undeclared = |volume: &VolumeToRestore| !self.declared_keys(&volume.owner).contains(&volume.key);
        let splits_group = |(owner, node): (&VolumeOwner, &Name)| {
            self.volumes.pin(owner).is_some_and(|pin| pin != node)
                && self.moving_with(owner).iter().any(|other| !plan.nodes.contains_key(other))
        };
        let RestoreRequest { owner: named, from, .. } = &plan.request;
        let is_left_out = |owner: &VolumeOwner| {
            !plan.replaces(self, owner)
                && !self.restore_sources(owner, from.as_ref().unwrap_or(named), &plan.request).is_empty()
        };
        plan.volumes.iter().any(|volume| is_undeclared(volume) || !self.backups.records.contains_key(&volume.source))
            || plan.nodes.iter().any(splits_group)
            || self.owners_to_restore(named).ok().is_none_or(|owners| owners.iter().any(is_left_out))
    }

    pub(super) fn begin_restore(&mut self, at: Timestamp, plan: RestorePlan) -> Result<(), Rejection> {
        self.check_restore(&plan)?;
        for owner in plan.nodes.keys() {
            // Such a backup would make the unwanted data the newest, and its retention could delete the wanted snapshot.
            self.cancel_backup_tasks(at, owner, "a restore has begun");
        }
        for (key, finished) in self.backups.finished_restores.clone() {
            if plan.nodes.keys().any(|owner| finished.involves(owner)) {
                self.backups.finished_restores.remove(&key);
            }
        }
        let owner = plan.request.owner.clone();
        self.log_backup(at, &owner, BackupEvent::RestoreBegun { from: plan.request.from.clone() });
        let unlisted = plan.volumes.iter().map(|volume| volume.source.clone()).collect();
        let unwritten = plan.volumes.iter().map(|volume| volume.id).collect();
        let mut restore = Restore { plan, since: at, unlisted, snapshots: BTreeMap::new(), unwritten };
        // The CLI has just listed the repositories for its preview. The download checks that the snapshots still exist.
        if let Some(chosen) = self.pinned_snapshots(&restore.plan) {
            restore.unlisted.clear();
            restore.snapshots = restore.plan.volumes.iter().map(|volume| volume.id).zip(chosen).collect();
        }
        self.backups.restores.insert(owner, restore);
        Ok(())
    }

    pub(super) fn finish_restore_task(&mut self, at: Timestamp, task: &TaskRecord, failure: Option<BackupFailure>) {
        let Some(key) = &task.restore else { return };
        let Some(restore) = self.backups.restores.get(key).cloned() else { return };
        match self.restore_after(restore, task, failure) {
            Ok(restore) => {
                self.backups.restores.insert(key.clone(), restore);
            }
            Err(failure) => self.abort_restore(at, key, failure),
        }
    }

    /// Returns `restore` as it is after one of its tasks, or the failure that ends it.
    fn restore_after(
        &self,
        mut restore: Restore,
        task: &TaskRecord,
        failure: Option<BackupFailure>,
    ) -> Result<Restore, BackupFailure> {
        if let BackupAction::Restore { volume, .. } = &task.action {
            restore.unwritten.remove(volume);
            return failure.map_or(Ok(restore), Err);
        }
        let chosen = self.choose_snapshots(&restore.plan);
        // A broken target must not block restores from a former one.
        let is_elsewhere = chosen.as_ref().is_ok_and(|all| all.iter().all(|one| one.repository != task.repository));
        if let Some(failure) = failure.filter(|_| !is_elsewhere) {
            return Err(failure);
        }
        restore.unlisted.remove(&task.subject);
        if restore.unlisted.is_empty() {
            restore.snapshots = restore.plan.volumes.iter().map(|volume| volume.id).zip(chosen?).collect();
        }
        Ok(restore)
    }

    pub(super) fn abort_restore(&mut self, at: Timestamp, owner: &VolumeOwner, failure: BackupFailure) {
        let Some(restore) = self.backups.restores.remove(owner) else { return };
        self.distrust_reports(owner, at);
        self.backups.take_tasks(|task| task.restore.as_ref() == Some(owner));
        self.backups.abandoned.extend(restore.snapshots.keys().copied());
        while self.backups.abandoned.len() > MAX_ABANDONED {
            self.backups.abandoned.pop_front();
        }
        self.backups.finished_restores.insert(owner.clone(), restore.status(RestorePhase::Failed(failure.clone())));
        self.log_backup(at, owner, BackupEvent::RestoreFailed { failure });
    }

    /// Aborts the restores that no longer fit the spec.
    pub(in crate::state::volumes) fn abort_outdated_restores(&mut self, at: Timestamp) {
        for (owner, restore) in self.backups.restores.clone() {
            if self.is_restore_outdated(&restore.plan) {
                let failure =
                    BackupFailure::new(BackupCause::Interrupted, "the declared replicas or volumes have changed");
                self.abort_restore(at, &owner, failure);
            }
        }
    }

    /// Forgets the finished restores of owners that are no longer declared.
    pub(in crate::state::volumes) fn forget_finished_restores(&mut self) {
        for (owner, _) in self.backups.finished_restores.clone() {
            if self.owners_to_restore(&owner).is_err() {
                self.backups.finished_restores.remove(&owner);
            }
        }
    }

    pub(super) fn complete_restore(&mut self, version: StateVersion, at: Timestamp, owner: &VolumeOwner) {
        let Some(restore) = self.backups.restores.remove(owner) else { return };
        let mut services: BTreeSet<ServiceName> = restore.plan.nodes.keys().map(|one| one.service.clone()).collect();
        for (user, node) in self.switch_volumes(version, at, &restore.plan) {
            self.record_former_holder(&user, &node);
            self.lose_attempt(at, &user, "its volumes were restored");
            services.insert(user.service);
        }
        self.forget_units(&services);
        let mut events = EventBatch::new(at);
        self.attach_volumes(version, &services, &mut events);
        self.log_all(events);
        let status = restore.status(RestorePhase::Done);
        for RestoredVolume { owner, key, node, snapshot, .. } in status.volumes.clone() {
            let Some(snapshot) = snapshot else { continue };
            let age = at - snapshot.time;
            self.log_backup(at, &owner, BackupEvent::Restored { key, node, snapshot: snapshot.id, age });
        }
        self.backups.finished_restores.insert(owner.clone(), status);
    }

    /// Attaches the new volumes, and orphans those that they replace or that are not on that node. Returns the replicas that it has taken
    /// off their nodes.
    pub(crate) fn switch_volumes(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        plan: &RestorePlan,
    ) -> Vec<(ReplicaId, Name)> {
        let mut removed = Vec::new();
        for (owner, node) in &plan.nodes {
            // A backup makes the restored data the newest snapshot, so the user gets time to check it.
            self.reschedule_colocated_backups(owner, node, at, FIRST_BACKUP_DELAY);
            for user in self.placed_replicas(owner) {
                let Some(from) = self.placed.get(&user).map(|assignment| assignment.node.clone()) else { continue };
                // An attempt that was stopped cannot start again.
                if from != *node || self.is_job(&user.service) {
                    self.placed.remove(version, &user);
                    removed.push((user, from));
                }
            }
            self.volumes.edit(owner, |records| {
                for record in records.iter_mut().filter(|record| record.is_current() || record.is_unrecorded()) {
                    if plan.writes(owner, &record.key) || record.is_current() && !record.exists_on(node) {
                        record.orphan(at, OrphanReason::Replaced);
                    }
                }
            });
        }
        for VolumeToRestore { id, owner, key, node, .. } in &plan.volumes {
            let usage = Usage::Attached { contested: false };
            let mut record = VolumeRecord::new(*id, node.clone(), Epoch::FIRST, key.clone(), usage);
            // The recovery takes a pending preparation as an operator's decision to start the replica.
            if self.recovery.is_some() {
                record.epoch = Epoch::FIRST.next();
                record.preparation = Some(Preparation::Adopt);
            }
            self.volumes.edit(owner, |records| records.push(record));
        }
        for owner in plan.volumes.iter().map(|volume| &volume.owner).collect::<BTreeSet<_>>() {
            removed.extend(self.make_seed(version, at, owner));
            self.fit_members(&owner.service);
        }
        removed
    }

    /// Drops the volumes and placements of `owner` from a copy of the state, for the decision where else it can run.
    pub(crate) fn unpin(&mut self, owner: &VolumeOwner) {
        for user in self.placed_replicas(owner) {
            self.placed.remove(self.version, &user);
        }
        self.volumes.edit(owner, Vec::clear);
    }
}
