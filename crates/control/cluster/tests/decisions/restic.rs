//! A model of the repositories, and of agents that run tasks on them.

use std::collections::BTreeMap;

use icefield_api::{
    BackupCause, BackupFailure, BackupSnapshot, BackupTaskState, CaptureMethod, CopyProgress, StoredVolume,
    VolumeMetadata,
};
use icefield_cluster::state::BackupStep;
use icefield_cluster::{Command, State};
use icefield_plan::{BackupAction, BackupTask, Epoch, RepositoryId, SnapshotId, VolumeId};
use icefield_spec::Timestamp;

#[derive(Debug, Default)]
pub(crate) struct Restic {
    /// The snapshots of each repository, newest first.
    pub(crate) repositories: BTreeMap<RepositoryId, Vec<BackupSnapshot>>,
    /// The snapshot that each restored volume was written from.
    pub(crate) restored: BTreeMap<VolumeId, SnapshotId>,
    /// The failure of all tasks.
    pub(crate) fault: Option<BackupCause>,
    /// True while no task finishes.
    pub(crate) is_slow: bool,
    /// True while no retention finishes.
    pub(crate) is_pruning_slowly: bool,
    /// True if the retention fails.
    pub(crate) cannot_prune: bool,
    /// The place of the next snapshot in the WAL.
    pub(crate) wal: Option<icefield_api::WalRange>,
    /// The number of finished tasks.
    pub(crate) finished: u32,
}

impl Restic {
    /// Does what the leader does for one backup that waits for its retention.
    pub(crate) fn apply_retention(&mut self, state: &State, at: Timestamp) -> Option<Command> {
        let task = state.retention_tasks().pop().filter(|_| !self.is_pruning_slowly)?;
        let snapshots = self.repositories.get_mut(&task.repository.id)?;
        let mut deleted = Err(BackupFailure::new(BackupCause::Damaged, "restic failed"));
        if !self.cannot_prune {
            let obsolete = task.obsolete(|id| snapshots.iter().any(|snapshot| snapshot.id == *id));
            snapshots.retain(|snapshot| !obsolete.contains(&snapshot.id));
            deleted = Ok(obsolete);
        }
        Some(Command::Backup { at, step: BackupStep::FinishRetention(task.id, deleted) })
    }

    pub(crate) fn run(
        &mut self,
        task: &BackupTask,
        disk: &mut BTreeMap<VolumeId, StoredVolume>,
        now: u64,
    ) -> BackupTaskState {
        let fail = |cause| BackupTaskState::Failed(BackupFailure::new(cause, "restic failed"));
        if self.is_slow {
            return BackupTaskState::Running(CopyProgress::default());
        }
        self.finished += 1;
        if let Some(cause) = self.fault {
            return fail(cause);
        }
        if matches!(task.action, BackupAction::Backup { initialize: true, .. }) {
            self.repositories.entry(task.repository.id).or_default();
        }
        let Some(snapshots) = self.repositories.get_mut(&task.repository.id) else {
            return fail(BackupCause::RepositoryMissing);
        };
        match &task.action {
            BackupAction::Backup { volume, .. } => {
                assert!(disk.contains_key(volume));
                let id = format!("{:08x}", self.finished).repeat(8).parse().unwrap();
                let time = Timestamp::from_millis(now);
                snapshots.insert(
                    0,
                    BackupSnapshot {
                        id,
                        time,
                        volume: *volume,
                        method: CaptureMethod::Copy,
                        size: None,
                        wal: self.wal,
                    },
                );
            }
            BackupAction::Restore { snapshot, volume, .. } => {
                assert!(snapshots.iter().any(|one| one.id == *snapshot));
                let metadata = VolumeMetadata::new(*volume, Epoch::FIRST, task.owner.clone(), task.key.clone());
                assert_eq!(disk.insert(*volume, StoredVolume { metadata: Some(metadata), mounted: false }), None);
                self.restored.insert(*volume, snapshot.clone());
                return BackupTaskState::Done { snapshots: Vec::new() };
            }
            BackupAction::Verify | BackupAction::List => {}
        }
        BackupTaskState::Done { snapshots: snapshots.clone() }
    }
}
