//! The backups of volumes, and their conditions.

use std::collections::BTreeSet;

use icefield_api::Severity::{Page, Ticket};
use icefield_api::{
    BackupCause, BackupFailure, BackupKind, BackupRepository, BackupStatus, BackupTaskState, BackupTaskStatus, Backups,
    Condition, ConditionKind, CopyProgress, RestorePhase, RestorePreview, RestoreStatus, SCHEMA, VolumeFault,
    VolumeOwner, WalReport,
};
use icefield_plan::BackupTaskId;
use icefield_spec::{Millis, Name, Timestamp};

use crate::State;
use crate::observe::Observations;
use crate::reconcile::{backup_waits_for, wal_report};
use crate::state::{BackupRecord, BackupSubject, Restore, RestorePlan, TaskRecord, ago, target_node};

/// The time by which a backup may be late, and the time for one that is running.
const OVERDUE_AFTER: Millis = Millis::new(3_600_000);
const OVERDUE_WHILE_RUNNING_AFTER: Millis = Millis::new(24 * 3_600_000);

/// Returns the backups of all volumes, or those of `owner` with their snapshots. Only the leader knows the progress of tasks.
pub fn backups(state: &State, seen: Option<&Observations>, owner: Option<&VolumeOwner>) -> Backups {
    let is_meant = |other: &VolumeOwner| owner.is_none_or(|owner| owner.overlaps(other));
    let mut subjects = subjects_in_use(state, is_meant);
    subjects.extend(state.backups.records.keys().filter(|subject| is_meant(&subject.owner)).cloned());
    let running = state.backups.restores.values().map(|restore| restore_status(state, seen, restore));
    let restores = running.chain(state.backups.finished_restores.values().cloned());
    let repositories = owner.into_iter().flat_map(|owner| state.backups.of(owner)).flat_map(|(subject, record)| {
        record.repositories.iter().rev().map(|repository| BackupRepository {
            id: repository.id,
            owner: subject.owner.clone(),
            key: subject.key.clone(),
            target: repository.target.to_string(),
            snapshots: repository.snapshots.clone(),
        })
    });
    Backups {
        schema: SCHEMA,
        volumes: subjects.iter().map(|subject| status(state, seen, subject)).collect(),
        restores: restores.filter(|restore| owner.is_none_or(|owner| restore.involves(owner))).collect(),
        repositories: repositories.collect(),
        cluster: state.cluster_backup.as_ref().filter(|_| owner.is_none()).map(|record| record.status.clone()),
    }
}

/// Returns the backups of the attached volumes. Progress is left out, because it does not advance the index of the status.
pub(super) fn backups_in_use(state: &State) -> Vec<BackupStatus> {
    subjects_in_use(state, |_| true).iter().map(|subject| status(state, None, subject)).collect()
}

fn subjects_in_use(state: &State, is_meant: impl Fn(&VolumeOwner) -> bool) -> BTreeSet<BackupSubject> {
    let attached = state.volumes.iter().filter(|(owner, volume)| volume.is_attached() && is_meant(owner));
    let subjects = attached.map(|(owner, volume)| {
        let of_all = BackupSubject::new(&VolumeOwner { index: None, ..owner.clone() }, &volume.key);
        let is_replicated = state.backups.records.get(&of_all).is_some_and(|record| record.active.is_some());
        if is_replicated { of_all } else { BackupSubject::new(owner, &volume.key) }
    });
    subjects.collect()
}

fn status(state: &State, seen: Option<&Observations>, subject: &BackupSubject) -> BackupStatus {
    let none = BackupRecord::default();
    let record = state.backups.records.get(subject).map_or(&none, |record| &**record);
    let is_removed = |node: &Name| state.nodes.get(node).is_none_or(|node| node.removed);
    let volumes = state.backed_up_volumes(subject);
    let lost = !volumes.is_empty()
        && volumes.iter().all(|(_, volume)| volume.fault == Some(VolumeFault::Missing) || is_removed(&volume.node));
    let existing =
        record.own_repositories().filter(|one| !one.missing && !target_node(&one.target).is_some_and(is_removed));
    let running = state.backups.tasks.iter().filter(|(_, task)| task.subject == *subject).filter_map(|(id, task)| {
        Some(BackupTaskStatus {
            kind: task.kind()?,
            waits_for: None,
            node: Some(task.node.clone()),
            progress: progress(seen, *id, task),
        })
    });
    let waiting = [BackupKind::List, BackupKind::Backup, BackupKind::Verify]
        .into_iter()
        .filter(|kind| state.backups.requests.contains(&(subject.clone(), *kind)))
        .map(|kind| BackupTaskStatus {
            kind,
            waits_for: seen.and_then(|seen| backup_waits_for(state, seen, subject, kind)),
            node: None,
            progress: None,
        });
    let mut status = BackupStatus {
        owner: subject.owner.clone(),
        key: subject.key.clone(),
        lost,
        unavailable: unavailability(state, record),
        schedule: record.active.as_ref().map(|active| active.policy.schedule.cron.clone()),
        target: record.repositories.last().map(|repository| repository.target.to_string()),
        latest: existing.filter_map(|one| one.snapshots.first()).max_by_key(|snapshot| snapshot.time).cloned(),
        damaged: record.own_repositories().next_back().is_some_and(|repository| repository.damaged),
        tasks: running.chain(waiting).collect(),
        outcomes: record.outcomes.clone(),
    };
    withhold_confirmation(state, record, &mut status);
    status
}

/// Shows a good backup as unfinished until a backup of the control plane knows its repository, or as failed while those fail. A restored
/// cluster would not find it. The records count it as good, so that the cluster's target never holds up the backups of volumes.
fn withhold_confirmation(state: &State, record: &BackupRecord, status: &mut BackupStatus) {
    let Some(cluster) = &state.cluster_backup else { return };
    let Some(outcome) = status.outcomes.get_mut(&BackupKind::Backup) else { return };
    let is_known = record.external_repository().is_none_or(|id| cluster.repositories.contains(&id));
    if is_known || outcome.failure.is_some() || record.active.is_none() || state.is_provisional() {
        return;
    }
    if cluster.status.backup.error.is_some() {
        // The error itself is not for tenants.
        let detail = "a snapshot was written, but a disaster recovery would not find it, because the backup of the control plane \
                      has failed; an admin can retry that with `icefield cluster backup`";
        outcome.failure = Some(BackupFailure::new(BackupCause::Other, detail));
    } else {
        let waits_for = Some("a backup of the control plane must record its repository".to_owned());
        status.tasks.push(BackupTaskStatus { kind: BackupKind::Backup, waits_for, node: None, progress: None });
    }
}

fn progress(seen: Option<&Observations>, id: BackupTaskId, task: &TaskRecord) -> Option<CopyProgress> {
    match seen?.node(task.node.as_str())?.backup_task(id)? {
        BackupTaskState::Running(progress) => Some(*progress),
        BackupTaskState::Done { .. } | BackupTaskState::Failed(_) => None,
    }
}

fn restore_status(state: &State, seen: Option<&Observations>, restore: &Restore) -> RestoreStatus {
    let mut status = restore.status(restore.phase());
    for (shown, volume) in status.volumes.iter_mut().zip(&restore.plan.volumes) {
        let task = state.backups.tasks.iter().find(|(_, task)| task.writes(volume.id));
        shown.progress = task.and_then(|(id, task)| progress(seen, *id, task));
    }
    status
}

/// Returns the snapshots that a restore would choose from those last listed, and the volumes that it would leave empty.
///
/// # Errors
/// A volume has no usable snapshot.
pub fn restore_preview(state: &State, plan: &RestorePlan) -> Result<RestorePreview, BackupFailure> {
    let chosen = state.choose_snapshots(plan)?;
    let volumes = plan.volumes.iter().zip(&chosen).map(|(volume, chosen)| volume.status(Some(chosen)));
    let mut emptied = Vec::new();
    let mut unchanged = Vec::new();
    let named = state.owners_to_restore(&plan.request.owner).unwrap_or_default();
    for owner in
        named.iter().filter(|owner| state.store_of(owner).is_none()).chain(plan.nodes.keys()).collect::<BTreeSet<_>>()
    {
        for volume in state.volumes.attached(owner).filter(|volume| !plan.writes(owner, &volume.key)) {
            let stays = plan.nodes.get(owner).is_none_or(|node| volume.exists_on(node));
            let list = if stays { &mut unchanged } else { &mut emptied };
            list.push((owner.clone(), volume.key.clone()));
        }
    }
    Ok(RestorePreview { schema: SCHEMA, volumes: volumes.collect(), emptied, unchanged })
}

/// Returns the conditions of failed backups, test restores and restores.
pub(super) fn failed_backups(state: &State) -> Vec<Condition> {
    let new = |kind, owner: &VolumeOwner, message, failure: &BackupFailure, retry: String| {
        let hint = failure.cause.hint().map_or_else(|| retry.clone(), |hint| format!("{hint}; {retry}"));
        Condition::new(kind, Ticket, format!("volume/{owner}"), message).hint(hint)
    };
    let mut conditions = Vec::new();
    for (subject, record) in state.backups.records.iter().filter(|(_, record)| record.active.is_some()) {
        let owner = &subject.owner;
        for (task, kind, command) in [
            (BackupKind::Backup, ConditionKind::BackupFailed, "create"),
            (BackupKind::Verify, ConditionKind::BackupVerifyFailed, "verify"),
        ] {
            let Some((at, failure)) = record.failure(task) else { continue };
            let message = format!("the {task} of {subject} failed: {failure}");
            let retry = format!("`icefield backup {command} {owner}` tries again now");
            conditions.push(new(kind, owner, message, failure, retry).since(at));
        }
    }
    for RestoreStatus { owner, since, phase, .. } in state.backups.finished_restores.values() {
        if let RestorePhase::Failed(failure) = phase
            && failure.cause != BackupCause::Cancelled
        {
            let message = format!("the restore of {owner} failed, and its volumes are unchanged: {failure}");
            let retry = format!("restore again, or dismiss this with `icefield backup cancel {owner}`");
            conditions.push(new(ConditionKind::RestoreFailed, owner, message, failure, retry).since(*since));
        }
    }
    conditions
}

/// Returns the reason why the newest snapshot of a volume cannot be restored now.
fn unavailability(state: &State, record: &BackupRecord) -> Option<String> {
    let (repository, _) = record.latest()?;
    if let Some(node) = target_node(&repository.target).filter(|node| !state.is_available(node)) {
        return Some(format!("it is on {node}, which is unavailable"));
    }
    let fault = repository.missing.then_some("missing").or(repository.damaged.then_some("damaged"))?;
    Some(format!("its repository is {fault}"))
}

/// Returns the conditions of volumes whose newest backup cannot be restored, unless a failed task already says so.
pub(super) fn unavailable_backups(state: &State) -> impl Iterator<Item = Condition> {
    let active =
        state.backups.records.iter().filter(|(_, record)| record.active.is_some() && record.unresolved.is_empty());
    active.filter(|_| !state.is_provisional()).filter_map(|(subject, record)| {
        let message = format!("the newest backup of {subject} cannot be restored: {}", unavailability(state, record)?);
        let condition =
            Condition::new(ConditionKind::BackupUnavailable, Ticket, format!("volume/{}", subject.owner), message);
        Some(condition.hint(format!("`icefield backup create {}` makes another", subject.owner)))
    })
}

/// Returns the conditions of volumes whose scheduled backup has not succeeded in time.
pub(super) fn overdue_backups(state: &State, seen: &Observations, now: Timestamp) -> Vec<Condition> {
    if state.is_provisional() {
        return Vec::new();
    }
    let overdue = |subject: &BackupSubject, record: &BackupRecord| {
        let expected = record.expected_backup().filter(|expected| now > *expected + OVERDUE_AFTER)?;
        let is_its_backup = |task: &TaskRecord| task.subject == *subject && task.kind() == Some(BackupKind::Backup);
        // A retry does not count, or the alert would flap.
        let is_running =
            record.failure(BackupKind::Backup).is_none() && state.backups.tasks.values().any(is_its_backup);
        if is_running && now <= expected + OVERDUE_WHILE_RUNNING_AFTER {
            return None;
        }
        let last = record.succeeded.map_or_else(|| "it has none".into(), |at| format!("the last was {}", ago(now, at)));
        let reason = backup_waits_for(state, seen, subject, BackupKind::Backup)
            .map(|reason| format!(": {reason}"))
            .unwrap_or_default();
        let message = format!("the backup of {subject} is overdue ({last}){reason}");
        let condition =
            Condition::new(ConditionKind::BackupOverdue, Page, format!("volume/{}", subject.owner), message);
        Some(condition.hint(format!("see `icefield backup list {}`", subject.owner)).since(expected))
    };
    state.backups.records.iter().filter_map(|(subject, record)| overdue(subject, record)).collect()
}

/// Returns the conditions of databases that cannot be restored to the last minutes.
pub(super) fn lagging_archives(state: &State, seen: &Observations, now: Timestamp) -> impl Iterator<Item = Condition> {
    let lag = |(volume, archiver): (&_, &crate::state::Archiver)| {
        let (report, node, owner) = (wal_report(seen, *volume, archiver)?, &archiver.node, &archiver.subject.owner);
        let (_, latest) = state.backups.records.get(&archiver.subject)?.latest()?;
        let cause = report.failure.as_ref().map(|failure| format!(": {failure}")).unwrap_or_default();
        let (message, hint, since) = if let Some(at) = report.dropped_at.filter(|at| *at > latest.time) {
            let hint = format!(
                "once the target works and {node} has space, `icefield backup create {owner}` starts a new range"
            );
            (
                format!(
                    "WAL of {owner} was dropped so as not to fill the disk of {node}, and later times cannot be restored{cause}"
                ),
                hint,
                at,
            )
        } else {
            let since = report.waiting_since.filter(|since| now - *since > WalReport::MAX_LAG)?;
            let hint = report
                .failure
                .as_ref()
                .and_then(|failure| failure.cause.hint())
                .unwrap_or("check the speed of the target");
            (format!("the WAL of {owner} has been waiting on {node} since {}{cause}", since.utc()), hint.into(), since)
        };
        let condition = Condition::new(ConditionKind::ArchiveLagging, Ticket, format!("volume/{owner}"), message);
        Some((owner.clone(), condition.hint(hint).since(since)))
    };
    state.backups.archivers.iter().filter_map(lag).collect::<std::collections::BTreeMap<_, _>>().into_values()
}
