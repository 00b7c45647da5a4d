//! The commands that request, start and finish tasks.

use std::cmp::Reverse;

use icefield_api::{
    BackupCause, BackupFailure, BackupKind, BackupOutcome, BackupRequest, BackupSnapshot, RestorePhase, StateVersion,
    VolumeOwner,
};
use icefield_plan::{BackupAction, BackupTaskId, SnapshotId};
use icefield_spec::Timestamp;
use serde::{Deserialize, Serialize};

use super::record::MAX_LOCKED_ATTEMPTS;
use super::{BackupSubject, RepositoryRecord, RestorePlan, TaskRecord};
use crate::state::{BackupEvent, BackupRejection, Effect, EventDetails, Rejection, State};

/// The maximum number of repositories that are remembered for one volume. Each change of its target adds one.
const MAX_REPOSITORIES: usize = 16;

/// A change of backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupStep {
    /// Queues a task for each of an owner's volumes.
    Request(BackupRequest),
    /// Cancels the tasks and restores of an owner, and dismisses its failed restores.
    Cancel(VolumeOwner),
    /// Begins a restore.
    Restore(Box<RestorePlan>),
    /// Finishes a backup after its retention, with the confirmed snapshots that no longer exist if that has succeeded.
    FinishRetention(BackupTaskId, Result<Vec<SnapshotId>, BackupFailure>),
    /// Records the leader's decisions.
    Advance {
        /// The version of the state that they are based on.
        seen: StateVersion,
        /// The decisions.
        updates: Vec<BackupUpdate>,
    },
}

/// A decision of the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupUpdate {
    /// Starts a task. A backup may name a new repository.
    Start(Box<TaskRecord>),
    /// Finishes a task, with the repository's snapshots if it has succeeded.
    Finish(BackupTaskId, Result<Vec<BackupSnapshot>, BackupFailure>),
    /// Fails a task that cannot start.
    Refuse(BackupSubject, BackupKind, BackupFailure),
    /// Switches to the restored volumes.
    CompleteRestore(VolumeOwner),
    /// Aborts a restore.
    AbortRestore(VolumeOwner, BackupFailure),
}

impl BackupStep {
    /// Returns the owners whose data the step reads or changes. Its author needs access to all of them.
    pub(in crate::state) fn owners(&self) -> Vec<&VolumeOwner> {
        match self {
            Self::Request(BackupRequest { owner, .. }) | Self::Cancel(owner) => vec![owner],
            Self::Restore(plan) => plan.nodes.keys().chain(plan.volumes.iter().map(|one| &one.source.owner)).collect(),
            Self::FinishRetention(..) | Self::Advance { .. } => Vec::new(),
        }
    }

    /// Returns the step's description for the audit log.
    pub(in crate::state) fn subject(&self) -> Option<String> {
        match self {
            Self::Request(BackupRequest { owner, kind }) => Some(format!("volumes of {owner}, {kind}")),
            Self::Cancel(owner) => Some(format!("volumes of {owner}, backup or restore cancelled")),
            Self::Restore(plan) => {
                let owner = &plan.request.owner;
                let from = plan.request.from.as_ref().unwrap_or(owner);
                Some(format!("volumes of {owner}, restored from the backups of {from}"))
            }
            Self::FinishRetention(..) | Self::Advance { .. } => None,
        }
    }
}

impl State {
    pub(in crate::state) fn backup_step(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        step: BackupStep,
    ) -> Result<Effect, Rejection> {
        let restores = self.backups.restores.len();
        match step {
            BackupStep::Request(request) => self.request_backup_tasks(request)?,
            BackupStep::Cancel(owner) => self.cancel_backups(at, owner)?,
            BackupStep::Restore(plan) => self.begin_restore(at, *plan)?,
            BackupStep::FinishRetention(id, deleted) => self.finish_retention(at, id, deleted),
            BackupStep::Advance { seen, updates } => {
                let basis = self.basis.max(self.backups.version);
                if seen < basis {
                    return Err(Rejection::Stale { seen, basis });
                }
                for update in updates {
                    self.update_backups(version, at, update);
                }
            }
        }
        self.backups.version = version;
        // Only the end of a restore changes volumes, so routine backups cause no placement decisions.
        Ok(if self.backups.restores.len() < restores { Effect::Basis } else { Effect::Noted })
    }

    fn update_backups(&mut self, version: StateVersion, at: Timestamp, update: BackupUpdate) {
        match update {
            BackupUpdate::Start(task) => {
                if let Some(kind) = task.kind() {
                    self.backups.requests.remove(&(task.subject.clone(), kind));
                }
                self.make_repository_current(at, &task);
                // Only a new repository adds a lasting record.
                if matches!(task.action, BackupAction::Backup { initialize: true, .. }) {
                    self.prune_backup_records(at);
                }
                self.backups.tasks.insert(BackupTaskId::derive(&(version, &task)), *task);
            }
            BackupUpdate::Finish(id, result) => self.finish_backup_task(at, id, result),
            BackupUpdate::Refuse(subject, kind, failure) => {
                self.record_backup_outcome(at, &subject, kind, Some(failure));
                self.backups.requests.remove(&(subject, kind));
            }
            BackupUpdate::CompleteRestore(owner) => self.complete_restore(version, at, &owner),
            BackupUpdate::AbortRestore(owner, failure) => self.abort_restore(at, &owner, failure),
        }
    }

    fn request_backup_tasks(&mut self, BackupRequest { owner, kind }: BackupRequest) -> Result<(), BackupRejection> {
        if kind != BackupKind::List && self.is_provisional() {
            return Err(BackupRejection::Paused);
        }
        let records = self.backups.of(&owner).into_iter().filter(|(_, record)| match kind {
            BackupKind::Backup => record.active.is_some(),
            BackupKind::Verify => record.latest().is_some(),
            BackupKind::List => !record.repositories.is_empty(),
        });
        let requests: Vec<_> = records.map(|(subject, _)| (subject.clone(), kind)).collect();
        if requests.is_empty() {
            return Err(match kind {
                BackupKind::Backup => BackupRejection::NoPolicy { owner },
                BackupKind::Verify | BackupKind::List => BackupRejection::NoBackups { owner },
            });
        }
        self.backups.requests.extend(requests);
        Ok(())
    }

    fn cancel_backups(&mut self, at: Timestamp, owner: VolumeOwner) -> Result<(), BackupRejection> {
        const REASON: &str = "by `icefield backup cancel`";
        let finished = self.backups.finished_restores.values();
        let failed = finished.filter(|one| one.involves(&owner) && one.phase != RestorePhase::Done);
        let failed: Vec<VolumeOwner> = failed.map(|one| one.owner.clone()).collect();
        let mut count = failed.len() + self.cancel_backup_tasks(at, &owner, REASON);
        for key in &failed {
            self.backups.finished_restores.remove(key);
        }
        while let Some(key) = self.restore_of(&owner).map(|restore| restore.plan.request.owner.clone()) {
            self.abort_restore(at, &key, BackupFailure::new(BackupCause::Cancelled, REASON));
            count += 1;
        }
        if count == 0 { Err(BackupRejection::NothingToCancel { owner }) } else { Ok(()) }
    }

    /// Cancels the requested and running tasks of an owner, except those of restores. Returns their number.
    pub(super) fn cancel_backup_tasks(&mut self, at: Timestamp, owner: &VolumeOwner, reason: &str) -> usize {
        let running = self.backups.take_tasks(|task| task.restore.is_none() && task.subject.owner.overlaps(owner));
        let mut cancelled: Vec<_> =
            running.iter().filter_map(|task| Some((task.subject.clone(), task.kind()?))).collect();
        cancelled.extend(self.backups.requests.iter().filter(|(subject, _)| subject.owner.overlaps(owner)).cloned());
        for request @ (subject, kind) in &cancelled {
            self.backups.requests.remove(request);
            self.record_backup_outcome(at, subject, *kind, Some(BackupFailure::new(BackupCause::Cancelled, reason)));
        }
        cancelled.len()
    }

    /// Records the repository of a backup before anything is written to it, so that no snapshot is ever without a record.
    fn make_repository_current(&mut self, at: Timestamp, task: &TaskRecord) {
        let BackupAction::Backup { dump, .. } = &task.action else { return };
        let key_generation = self.key_generation();
        let Some(record) = self.backups.record_mut(&task.subject) else { return };
        let repositories = &mut record.repositories;
        let key = || task.subject.key.clone();
        let mut events = Vec::new();
        let mut current = if let Some(position) = repositories.iter().position(|known| known.id == task.repository) {
            repositories.remove(position)
        } else {
            events.push(BackupEvent::NewRepository { key: key(), id: task.repository });
            let new = RepositoryRecord::new(task.repository, task.target.clone(), task.secrets_namespace.clone());
            RepositoryRecord { key_generation, ..new }
        };
        while repositories.len() >= MAX_REPOSITORIES {
            let least_useful = repositories.iter().position(|former| former.snapshots.is_empty()).unwrap_or(0);
            let RepositoryRecord { id, target, .. } = repositories.remove(least_useful);
            events.push(BackupEvent::RepositoryForgotten { key: key(), id, target: target.to_string() });
        }
        if let Some(planned) = dump.as_ref().filter(|planned| planned.dump.needs_loading()) {
            current.dump = Some(planned.dump.clone());
        }
        repositories.push(current);
        for event in events {
            self.log_backup(at, &task.subject.owner, event);
        }
    }

    fn finish_backup_task(
        &mut self,
        at: Timestamp,
        id: BackupTaskId,
        result: Result<Vec<BackupSnapshot>, BackupFailure>,
    ) {
        let Some(task) = self.backups.tasks.remove(&id) else { return };
        self.update_repository(&task, &result);
        if result.is_ok() && self.has_expired_snapshots(&task) {
            self.backups.tasks.insert(id, TaskRecord { is_saved: true, ..task });
            return;
        }
        match task.kind() {
            Some(kind) => self.record_backup_outcome(at, &task.subject, kind, result.err()),
            None => self.finish_restore_task(at, &task, result.err()),
        }
    }

    /// Records what a task has found out about its repository.
    fn update_repository(&mut self, task: &TaskRecord, result: &Result<Vec<BackupSnapshot>, BackupFailure>) {
        let Some(record) = self.backups.record_mut(&task.subject) else { return };
        // A listing may have been overtaken by a backup.
        if task.action == BackupAction::List && record.succeeded > Some(task.since) {
            return;
        }
        let Some(repository) = record.repositories.iter_mut().find(|one| one.id == task.repository) else { return };
        match result {
            Ok(_) if matches!(task.action, BackupAction::Restore { .. }) => {}
            Ok(snapshots) => {
                repository.initialized = true;
                repository.missing = false;
                repository.damaged &= task.action != BackupAction::Verify;
                repository.confirm(task, snapshots);
                repository.snapshots.clone_from(snapshots);
                // The list is cut short, possibly because a node has flooded the repository to hide the real snapshots.
                if snapshots.len() >= BackupSnapshot::MAX {
                    let is_hidden = |one: &&BackupSnapshot| snapshots.iter().all(|listed| listed.id != one.id);
                    repository.snapshots.extend(repository.confirmed.iter().filter(is_hidden).cloned());
                }
                repository.snapshots.sort_by_key(|snapshot| Reverse(snapshot.time));
            }
            Err(failure) => {
                let reads_data = matches!(task.action, BackupAction::Verify | BackupAction::Restore { .. });
                repository.damaged |= reads_data && failure.cause == BackupCause::Damaged;
                repository.missing |= repository.initialized && failure.cause == BackupCause::RepositoryMissing;
            }
        }
    }

    pub(super) fn record_backup_outcome(
        &mut self,
        at: Timestamp,
        subject: &BackupSubject,
        kind: BackupKind,
        failure: Option<BackupFailure>,
    ) {
        let Some(record) = self.backups.record_mut(subject) else { return };
        if let Some(failure) = &failure {
            let count = record.failures.entry(kind).or_default();
            *count = count.saturating_add(1);
            let may_expire = failure.cause == BackupCause::Locked && *count <= MAX_LOCKED_ATTEMPTS;
            if failure.cause != BackupCause::Cancelled && !may_expire {
                record.unresolved.insert(kind, (at, failure.clone()));
            }
        } else {
            record.failures.remove(&kind);
            record.unresolved.remove(&kind);
        }
        if kind == BackupKind::Backup && failure.as_ref().is_none_or(|failure| failure.cause == BackupCause::Retention)
        {
            record.succeeded = Some(at);
            record.earlier_deadline = None;
        }
        let cause = |failure: &Option<BackupFailure>| failure.as_ref().map(|failure| failure.cause);
        let before = record.outcomes.insert(kind, BackupOutcome { at, failure: failure.clone() });
        // Only changes are events. Hourly backups would soon push out all others.
        if kind != BackupKind::List && before.is_none_or(|before| cause(&before.failure) != cause(&failure)) {
            self.log_backup(at, &subject.owner, BackupEvent::Finished { key: subject.key.clone(), kind, failure });
        }
    }

    pub(super) fn log_backup(&mut self, at: Timestamp, owner: &VolumeOwner, event: BackupEvent) {
        self.log(at, EventDetails::Backup { owner: owner.clone(), event });
    }
}
