//! Decides which snapshots have expired. The leader deletes them, as the last stage of a scheduled backup.
//!
//! A node can append any number of snapshots with any times, and so could make the real ones look old. Therefore only *confirmed* snapshots
//! count, and only they are deleted: one for each backup that the cluster has started, with the time of that start.

use icefield_api::{BackupCause, BackupFailure, BackupKind, BackupSnapshot, WalSegment};
use icefield_plan::{BackupAction, BackupTaskId, SnapshotId};
use icefield_spec::{Retention, Timestamp};

use super::{RepositoryRecord, TaskRecord};
use crate::State;

/// A backup whose snapshot is saved, and which waits for the leader to delete the expired ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionTask {
    /// The ID of the backup's task.
    pub id: BackupTaskId,
    /// The repository.
    pub repository: RepositoryRecord,
    /// The team that has the volume; `None` for the fleet.
    pub team: Option<String>,
    keep: Retention,
}

impl RetentionTask {
    /// Returns the confirmed snapshots that are to be deleted, or are already gone. `exists` tells whether the repository has one.
    pub fn obsolete(&self, exists: impl Fn(&SnapshotId) -> bool) -> Vec<SnapshotId> {
        let (present, gone): (Vec<_>, Vec<_>) = self.repository.confirmed.iter().partition(|one| exists(&one.id));
        expired(&present, self.keep).into_iter().chain(gone).map(|snapshot| snapshot.id.clone()).collect()
    }

    /// Returns the end of the oldest base backup whose WAL stays. That is as long as snapshots are kept at least daily.
    pub fn oldest_base(&self, exists: impl Fn(&SnapshotId) -> bool) -> Option<WalSegment> {
        let present = Vec::from_iter(self.repository.confirmed.iter().filter(|one| exists(&one.id)));
        let frequent = Retention { last: self.keep.last.max(1), weekly: 0, monthly: 0, yearly: 0, ..self.keep };
        let kept = frequent.select(&Vec::from_iter(present.iter().map(|snapshot| snapshot.time)));
        present.iter().zip(kept).filter(|(_, is_kept)| *is_kept).filter_map(|(one, _)| Some(one.wal?.base)).min()
    }
}

/// Returns those of `snapshots`, which are newest first, that `keep` does not select. The newest of each volume stays for as long as
/// `keep` reaches back: one that has started empty must not push out all that its predecessor had.
fn expired<'a>(snapshots: &[&'a BackupSnapshot], keep: Retention) -> Vec<&'a BackupSnapshot> {
    let kept = keep.select(&Vec::from_iter(snapshots.iter().map(|snapshot| snapshot.time)));
    let has_newer = |index: usize| snapshots[..index].iter().any(|newer| newer.volume == snapshots[index].volume);
    let is_old = |index: usize| snapshots[0].time - snapshots[index].time > keep.span();
    (0..snapshots.len())
        .filter(|index| !kept[*index] && (has_newer(*index) || is_old(*index)))
        .map(|index| snapshots[index])
        .collect()
}

impl RepositoryRecord {
    /// Confirms the snapshot of `task` if that is a backup. It is the first of those that its node has reported.
    pub(super) fn confirm(&mut self, task: &TaskRecord, reported: &[BackupSnapshot]) {
        if let (BackupAction::Backup { volume, .. }, Some(new)) = (&task.action, reported.first())
            && new.volume == *volume
            && self.confirmed.iter().all(|known| known.id != new.id)
        {
            self.confirmed.insert(0, BackupSnapshot { time: task.since, ..new.clone() });
            self.confirmed.truncate(BackupSnapshot::MAX);
        }
    }
}

impl State {
    /// Returns the backups that wait for their retention, oldest first.
    pub fn retention_tasks(&self) -> Vec<RetentionTask> {
        let mut tasks = Vec::from_iter(self.backups.tasks.iter().filter(|(_, task)| task.is_saved));
        tasks.sort_by_key(|(_, task)| task.since);
        let describe = |(id, task): (&BackupTaskId, &TaskRecord)| {
            Some(RetentionTask {
                id: *id,
                repository: self.repository_of(task)?.clone(),
                team: task.subject.owner.service.namespace().map(|namespace| self.team_of(namespace).to_owned()),
                keep: task.keep?,
            })
        };
        tasks.into_iter().filter_map(describe).collect()
    }

    /// Returns true if the task `id` waits for its retention.
    pub fn awaits_retention(&self, id: BackupTaskId) -> bool {
        self.backups.tasks.get(&id).is_some_and(|task| task.is_saved)
    }

    /// Returns true if `task` applies the retention, and a snapshot has expired.
    pub(super) fn has_expired_snapshots(&self, task: &TaskRecord) -> bool {
        let Some((keep, repository)) = task.keep.zip(self.repository_of(task)) else { return false };
        !expired(&Vec::from_iter(&repository.confirmed), keep).is_empty()
    }

    pub(super) fn finish_retention(
        &mut self,
        at: Timestamp,
        id: BackupTaskId,
        deleted: Result<Vec<SnapshotId>, BackupFailure>,
    ) {
        let Some(task) = self.backups.tasks.remove(&id) else { return };
        let Some(record) = self.backups.record_mut(&task.subject) else { return };
        if let Ok(deleted) = &deleted
            && let Some(repository) = record.repositories.iter_mut().find(|one| one.id == task.repository)
        {
            repository.confirmed.retain(|snapshot| !deleted.contains(&snapshot.id));
            repository.snapshots.retain(|snapshot| !deleted.contains(&snapshot.id));
        }
        let failure = deleted.err().map(|failure| BackupFailure::new(BackupCause::Retention, failure.to_string()));
        self.record_backup_outcome(at, &task.subject, BackupKind::Backup, failure);
    }
}
