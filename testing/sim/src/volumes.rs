//! The volumes on a machine's disk. The rules for their metadata are those of real agents.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{
    BackupReport, BackupTaskState, CopyFailure, CopyState, StandbyCopy, StandbyReport, StoredVolume, VolumeCopy,
    VolumeFault, VolumeInventory, VolumeMetadata, VolumeOwner,
};
use icefield_plan::{BackupAction, BackupTaskId, Epoch, NodeConfig, PlannedStandby, ReplicaId, StandbyId, VolumeId};
use icefield_spec::{Millis, Name, Timestamp};

use crate::invariants::volumes::{VolumeContent, Writes};
use crate::repositories::Repositories;

/// The time that a pre-copy takes, and a final pass, in milliseconds.
const COPY: u64 = 300;
/// The interval between the rounds of a standby, in milliseconds.
const ROUND: u64 = 1_500;

/// The volumes on a machine's disk, each with the number of the writes to it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    volumes: BTreeMap<VolumeId, (VolumeMetadata, VolumeContent)>,
    /// The last complete copy of each standby.
    standbys: BTreeMap<StandbyId, Round>,
    /// The rounds that are being received. They do not survive a power cut.
    receiving: BTreeMap<StandbyId, Round>,
    /// The pre-copies: the time when they began, and whether they have caught up. They do not survive a power cut.
    precopying: BTreeMap<(VolumeId, Epoch), (u64, bool)>,
    /// The final passes in progress: the content, and the time when they began. They do not survive a power cut.
    copying: BTreeMap<(VolumeId, Epoch), (VolumeContent, u64)>,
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
    offers: BTreeMap<(Name, VolumeId, Epoch), VolumeContent>,
    /// The last round that the source of each standby has offered.
    rounds: BTreeMap<(Name, StandbyId), Round>,
}

/// The volumes of a standby at one instant.
#[derive(Debug, Clone)]
struct Round {
    time: u64,
    volumes: BTreeMap<VolumeId, (Epoch, VolumeContent)>,
    /// The epochs of the switchover that was in progress.
    switchover: Option<BTreeMap<VolumeId, Epoch>>,
}

impl Round {
    fn epochs(&self) -> BTreeMap<VolumeId, Epoch> {
        self.volumes.iter().map(|(id, (epoch, _))| (*id, *epoch)).collect()
    }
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
        now: u64,
    ) -> Result<(), String> {
        for replica in running {
            if !self.is_ready(plan, &replica) {
                continue;
            }
            for (key, planned) in &plan.replicas[&replica].volumes {
                let (_, content) = self.volumes.get_mut(&planned.id).expect("a ready volume exists");
                *content = shared.writes.write((&replica, key), planned.id, &plan.node, *content, now)?;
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
        self.volumes.retain(|id, (metadata, _)| plan.removals.get(id).is_none_or(|epoch| metadata.epoch > *epoch));
        self.standbys.retain(|id, _| plan.standbys.contains_key(id));
        for (id, planned) in &plan.standbys {
            if planned.to == plan.node {
                self.keep_standby(*id, planned, shared, now);
            } else if let Some(round) = self.round(planned, plan, now) {
                shared.rounds.insert((plan.node.clone(), *id), round);
            }
        }
    }

    /// Returns the round that the source of a standby would send now.
    fn round(&self, planned: &PlannedStandby, plan: &NodeConfig, time: u64) -> Option<Round> {
        let switchover = planned.promotion.as_ref().map(|promotion| promotion.epochs.clone());
        let volumes = planned.volumes.iter().map(|(id, volume)| {
            let (metadata, content) = self.volumes.get(id)?;
            let epoch = match plan.sends.get(id).filter(|send| send.cutover && switchover.is_some()) {
                Some(send) => metadata.sent_to.as_ref().filter(|_| metadata.epoch < send.epoch).map(|_| send.epoch),
                None => VolumeFault::of(&volume.original, self.stored(*id).as_ref())
                    .is_none()
                    .then_some(volume.original.epoch),
            };
            Some((*id, (epoch?, *content)))
        });
        let volumes: BTreeMap<_, _> = volumes.collect::<Option<_>>()?;
        (!volumes.is_empty()).then_some(Round { time, volumes, switchover })
    }

    fn keep_standby(&mut self, id: StandbyId, planned: &PlannedStandby, shared: &SharedVolumes, now: u64) {
        if let Some(round) = self.receiving.get(&id).filter(|round| now >= round.time + COPY).cloned() {
            self.receiving.remove(&id);
            self.standbys.insert(id, round);
        }
        let last = self.standbys.get(&id);
        if let Some((promotion, copy)) =
            planned.promotion.as_ref().zip(last).filter(|(one, copy)| one.accepts(&copy.epochs()))
        {
            for (volume, epoch) in &promotion.epochs {
                if self.volumes.get(volume).is_some_and(|(metadata, _)| metadata.epoch >= *epoch) {
                    continue;
                }
                let (copied, content) = copy.volumes[volume];
                let content = VolumeContent { has_failed_over: content.has_failed_over || copied != *epoch, ..content };
                let listed = planned.volumes[volume].clone();
                let metadata = VolumeMetadata::new(*volume, *epoch, listed.owner, listed.key);
                if let Some((older, content)) = self.volumes.insert(*volume, (metadata, content)) {
                    let id = VolumeId::derive(&(volume, older.epoch));
                    self.volumes
                        .insert(id, (VolumeMetadata { id, sent_to: None, is_set_aside: true, ..older }, content));
                }
            }
            return;
        }
        let interval = if planned.promotion.is_some() { 1 } else { ROUND };
        let offered = shared.rounds.get(&(planned.from.clone(), id));
        if let Some(round) = offered.filter(|round| last.is_none_or(|last| round.time >= last.time + interval)) {
            self.receiving.entry(id).or_insert_with(|| round.clone());
        }
    }

    /// Returns the reports of the standbys, without their ages.
    pub(crate) fn standby_reports(&self) -> impl Iterator<Item = StandbyReport> {
        self.standbys.iter().map(|(id, round)| {
            let copy =
                StandbyCopy { time: Timestamp::from_millis(round.time), epochs: round.epochs(), pause: Millis::new(0) };
            StandbyReport { copy: Some(copy), ..StandbyReport::new(*id) }
        })
    }

    /// Runs the backup tasks that are new in `plan`.
    pub(crate) fn run_backup_tasks(&mut self, plan: &NodeConfig, repositories: &mut Repositories, now: u64) {
        self.finished_tasks.retain(|id, _| plan.backups.tasks.contains_key(id));
        for (id, task) in &plan.backups.tasks {
            self.finished_tasks.entry(*id).or_insert_with(|| {
                match &task.action {
                    BackupAction::Backup { volume, .. } => {
                        repositories.save(task.repository.id, *volume, self.volumes[volume].1.writes, now);
                    }
                    BackupAction::Restore { snapshot, volume, .. } => {
                        let metadata = VolumeMetadata::new(*volume, Epoch::FIRST, task.owner.clone(), task.key.clone());
                        self.volumes
                            .entry(*volume)
                            .or_insert((metadata, VolumeContent::new(repositories.content(snapshot))));
                    }
                    BackupAction::Verify | BackupAction::List => {}
                }
                BackupTaskState::Done { snapshots: repositories.list(task.repository.id) }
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
        let switchovers = self.standbys.values().flat_map(|round| round.switchover.iter().flatten());
        reports
            .chain(switchovers.map(|(id, epoch)| VolumeCopy { id: *id, epoch: *epoch, state: CopyState::CaughtUp }))
            .collect()
    }

    /// Forgets everything that is not safely on disk.
    pub(crate) fn lose_power(&mut self) {
        self.precopying.clear();
        self.copying.clear();
        self.receiving.clear();
        self.finished_tasks.clear();
    }

    fn stored(&self, id: VolumeId) -> Option<StoredVolume> {
        self.volumes.get(&id).map(|(metadata, _)| StoredVolume { metadata: Some(metadata.clone()), mounted: false })
    }

    /// Writes metadata, if there is any, and returns the content of its volume.
    fn set(&mut self, metadata: Option<VolumeMetadata>) -> Option<VolumeContent> {
        let metadata = metadata?;
        let content = self.volumes.get(&metadata.id).map(|(_, content)| *content).unwrap_or_default();
        self.volumes.insert(metadata.id, (metadata, content));
        Some(content)
    }
}
