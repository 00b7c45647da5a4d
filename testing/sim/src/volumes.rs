//! The volumes on a machine's disk. The rules for their metadata are those of real agents.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{
    BackupReport, BackupTaskState, CopyFailure, CopyState, StoredVolume, VolumeCopy, VolumeFault, VolumeInventory,
    VolumeMetadata, VolumeOwner,
};
use icefield_plan::{BackupAction, BackupTaskId, Epoch, NodeConfig, ReplicaId, VolumeId};
use icefield_spec::Name;

use crate::invariants::volumes::Writes;
use crate::repositories::Repositories;

/// The time that a pre-copy takes, and a final pass, in milliseconds.
const COPY: u64 = 300;

/// The volumes on a machine's disk, each with the number of the writes to it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    volumes: BTreeMap<VolumeId, (VolumeMetadata, u64)>,
    /// The pre-copies: the time when they began, and whether they have caught up. They do not survive a power cut.
    precopying: BTreeMap<(VolumeId, Epoch), (u64, bool)>,
    /// The final passes in progress: the content, and the time when they began. They do not survive a power cut.
    copying: BTreeMap<(VolumeId, Epoch), (u64, u64)>,
    /// The results of backup tasks. After a power cut, the tasks run again.
    finished_tasks: BTreeMap<BackupTaskId, BackupTaskState>,
}

/// The messages about volumes between machines and clients, and the number of all writes.
#[derive(Debug, Default)]
pub(crate) struct SharedVolumes {
    pub(crate) writes: Writes,
    pub(crate) repositories: Repositories,
    /// The copies that their nodes are asked to delete.
    pub(crate) deletions: BTreeSet<(Name, VolumeId, Epoch)>,
    offers: BTreeMap<(Name, VolumeId, Epoch), u64>,
}

impl Disk {
    /// Returns true if an agent would start `replica`.
    pub(crate) fn is_ready(&self, plan: &NodeConfig, replica: &ReplicaId) -> bool {
        let is_there = |key| {
            let planned = plan.replicas[replica].volumes.get(key).filter(|planned| planned.preparation.is_none());
            planned.is_some_and(|planned| VolumeFault::of(planned, self.stored(planned.id).as_ref()).is_none())
        };
        plan.sends.values().all(|send| !send.cutover || send.owner.replica().as_ref() != Some(replica))
            && plan.unit(replica).is_some_and(|planned| planned.unit.local_volumes().all(is_there))
    }

    /// Lets each of the replicas `running` write to its volumes, if they are ready.
    pub(crate) fn write(
        &mut self,
        plan: &NodeConfig,
        running: impl Iterator<Item = ReplicaId>,
        shared: &mut SharedVolumes,
    ) -> Result<(), String> {
        for replica in running {
            if !self.is_ready(plan, &replica) {
                continue;
            }
            for planned in plan.replicas[&replica].volumes.values() {
                let (_, content) = self.volumes.get_mut(&planned.id).expect("a ready volume exists");
                *content = shared.writes.write(&replica, planned.id, &plan.node, *content)?;
            }
        }
        Ok(())
    }

    /// Prepares, offers, fetches and deletes volumes as an agent does.
    pub(crate) fn sync(&mut self, plan: &NodeConfig, shared: &mut SharedVolumes, now: u64) {
        for (replica, planned) in &plan.replicas {
            let owner = VolumeOwner::of(replica, false);
            for (key, planned) in &planned.volumes {
                self.set(VolumeMetadata::update(planned, &owner, key, self.stored(planned.id).as_ref()));
            }
        }
        shared.offers.retain(|(node, ..), _| *node != plan.node);
        for (id, send) in &plan.sends {
            if let Some(content) = self.set(VolumeMetadata::seal(send, self.stored(*id).as_ref())) {
                shared.offers.insert((plan.node.clone(), *id, send.epoch), content);
            }
        }
        for (id, fetch) in &plan.fetches {
            let (since, has_caught_up) = self.precopying.entry((*id, fetch.epoch)).or_insert((now, false));
            *has_caught_up = now >= *since + COPY;
            let Some(offer) = shared.offers.get(&(fetch.from.clone(), *id, fetch.epoch)) else { continue };
            let (content, since) = *self.copying.entry((*id, fetch.epoch)).or_insert((*offer, now));
            if now >= since + COPY {
                let owner = fetch.owner.clone();
                self.volumes
                    .entry(*id)
                    .or_insert((VolumeMetadata::new(*id, fetch.epoch, owner, fetch.key.clone()), content));
            }
        }
        self.volumes.retain(|id, (metadata, _)| !shared.deletions.remove(&(plan.node.clone(), *id, metadata.epoch)));
    }

    /// Runs the backup tasks that are new in `plan`.
    pub(crate) fn run_backup_tasks(&mut self, plan: &NodeConfig, repositories: &mut Repositories, now: u64) {
        self.finished_tasks.retain(|id, _| plan.backups.tasks.contains_key(id));
        for (id, task) in &plan.backups.tasks {
            self.finished_tasks.entry(*id).or_insert_with(|| {
                match &task.action {
                    BackupAction::Backup { volume, .. } => {
                        repositories.save(task.repository, *volume, self.volumes[volume].1, now);
                    }
                    BackupAction::Restore { snapshot, volume, .. } => {
                        let metadata = VolumeMetadata::new(*volume, Epoch::FIRST, task.owner.clone(), task.key.clone());
                        self.volumes.entry(*volume).or_insert((metadata, repositories.content(snapshot)));
                    }
                    BackupAction::Verify | BackupAction::List => {}
                }
                BackupTaskState::Done { snapshots: repositories.list(task.repository) }
            });
        }
    }

    pub(crate) fn backup_reports(&self) -> Vec<BackupReport> {
        self.finished_tasks.iter().map(|(task, state)| BackupReport { task: *task, state: state.clone() }).collect()
    }

    /// Returns what an agent with this plan reports.
    pub(crate) fn inventory(&self, plan: Option<&NodeConfig>) -> VolumeInventory {
        VolumeInventory::new(self.volumes.keys().filter_map(|id| Some((*id, self.stored(*id)?))).collect(), plan)
    }

    /// Returns the copies that an agent reports as caught up, or as failed because the disk has another copy of their volume.
    pub(crate) fn copies(&self, plan: &NodeConfig) -> Vec<VolumeCopy> {
        let reports = plan.fetches.iter().filter_map(|(id, fetch)| {
            let state = match (self.volumes.get(id), self.precopying.get(&(*id, fetch.epoch))) {
                (Some((metadata, _)), _) if metadata.epoch != fetch.epoch => {
                    CopyState::Failed { reason: CopyFailure::Exists }
                }
                (None, Some((_, true))) => CopyState::CaughtUp,
                _ => return None,
            };
            Some(VolumeCopy { id: *id, epoch: fetch.epoch, state })
        });
        reports.collect()
    }

    /// Forgets everything that is not safely on disk.
    pub(crate) fn lose_power(&mut self) {
        self.precopying.clear();
        self.copying.clear();
        self.finished_tasks.clear();
    }

    fn stored(&self, id: VolumeId) -> Option<StoredVolume> {
        self.volumes.get(&id).map(|(metadata, _)| StoredVolume { metadata: Some(metadata.clone()), mounted: false })
    }

    /// Writes metadata, if there is any, and returns the content of its volume.
    fn set(&mut self, metadata: Option<VolumeMetadata>) -> Option<u64> {
        let metadata = metadata?;
        let content = self.volumes.get(&metadata.id).map_or(0, |(_, content)| *content);
        self.volumes.insert(metadata.id, (metadata, content));
        Some(content)
    }
}
