//! Decides whether and where a backup, test restore or listing can start.

use icefield_api::{BackupCause, BackupFailure, BackupKind, NodeProblemKind, VolumeOwner};
use icefield_plan::{BackupAction, PlannedDump, RepositoryId};
use icefield_spec::{BackupPolicy, Name, Timestamp};

use super::slots::Slots;
use super::targets;
use crate::State;
use crate::observe::{Observations, is_healthy};
use crate::state::{BackupRecord, BackupSubject, RepositoryRecord, TaskRecord, VolumeRecord, target_node};

/// The reason why a task does not start.
pub(super) enum Obstacle {
    /// It passes by itself, so the task waits.
    Busy(&'static str),
    /// The volume cannot be captured. A scheduled backup waits, and becomes overdue. A requested one fails, because a user waits for it.
    Unready(String),
    /// The task fails, and is retried later.
    Failed(BackupFailure),
}

/// Returns the task to start.
pub(super) fn plan_task(
    state: &State,
    seen: &Observations,
    slots: &Slots<'_>,
    subject: &BackupSubject,
    kind: BackupKind,
    now: Timestamp,
) -> Result<TaskRecord, Obstacle> {
    let fail = |cause, detail: &str| Obstacle::Failed(BackupFailure::new(cause, detail));
    let record = state.backups.records.get(subject).ok_or_else(no_policy)?;
    let is_exclusive = kind != BackupKind::List;
    if slots.tasks().any(|task| task.subject == *subject && task.is_exclusive() == is_exclusive) {
        return Err(Obstacle::Busy("a task for it is still running"));
    }
    // Retention could delete the snapshot that a restore reads.
    let mut restored = state.backups.restores.values().flat_map(|restore| &restore.plan.volumes);
    if is_exclusive && restored.any(|volume| volume.source == *subject || volume.owner.overlaps(&subject.owner)) {
        return Err(Obstacle::Busy("a restore is in progress"));
    }
    let (repository, action) = match kind {
        BackupKind::Backup => return plan_backup(state, seen, slots, subject, record, now),
        BackupKind::Verify => (record.latest().map(|(repository, _)| repository), BackupAction::Verify),
        BackupKind::List => (record.repositories.last(), BackupAction::List),
    };
    let repository = repository.ok_or_else(|| fail(BackupCause::SnapshotMissing, "the volume has no backup"))?;
    // The node learns the repository's password, so it should be one that has the data anyway.
    let holders = state.backed_up_volumes(subject).into_iter().map(|(_, volume)| &volume.node);
    let former = state.volumes.of(&subject.owner).iter().map(|volume| &volume.node);
    let is_requested = state.backups.requests.contains(&(subject.clone(), kind));
    let others = state.nodes.keys().take_while(|_| is_requested);
    let node = holders.chain(former).chain(others).find(|node| state.is_available(node));
    let node = node.ok_or_else(|| Obstacle::Unready("the volume's node is unavailable".into()))?;
    if is_exclusive {
        slots.admit(node, &subject.owner)?;
    } else {
        slots.admit_urgent(node, &subject.owner)?;
    }
    Ok(new_task(subject, repository, node, action, now))
}

/// Returns a task that is not part of a restore.
pub(super) fn new_task(
    subject: &BackupSubject,
    repository: &RepositoryRecord,
    node: &Name,
    action: BackupAction,
    now: Timestamp,
) -> TaskRecord {
    TaskRecord {
        node: node.clone(),
        since: now,
        subject: subject.clone(),
        repository: repository.id,
        target: repository.target.clone(),
        secrets_namespace: repository.secrets_namespace.clone(),
        volume: subject.clone(),
        action,
        keep: None,
        is_saved: false,
        restore: None,
    }
}

fn no_policy() -> Obstacle {
    Obstacle::Failed(BackupFailure::new(BackupCause::Cancelled, "the volume or its policy is no longer declared"))
}

fn plan_backup(
    state: &State,
    seen: &Observations,
    slots: &Slots<'_>,
    subject: &BackupSubject,
    record: &BackupRecord,
    now: Timestamp,
) -> Result<TaskRecord, Obstacle> {
    let active = record.active.as_ref().ok_or_else(no_policy)?;
    let policy = &active.policy;
    let holder = target_node(&active.target).or_else(|| target_node(&record.repositories.last()?.target));
    let previous = record.latest().map(|(_, snapshot)| snapshot.volume);
    let volumes = state.backed_up_volumes(subject).into_iter();
    let checked = volumes.map(|(owner, volume)| (check_volume(state, seen, policy, owner, volume), owner, volume));
    // restic reads all files of a volume that is new to it, so a replicated service keeps to one replica for as long as it can.
    let is_short_of_space = |node: &Name| {
        seen.node(node.as_str()).is_some_and(|observed| {
            observed.disk.is_some()
                || observed
                    .problems
                    .iter()
                    .any(|problem| matches!(problem.kind, NodeProblemKind::DiskFilling | NodeProblemKind::DiskFailing))
        })
    };
    let best = checked.min_by_key(|(check, _, VolumeRecord { id, node, .. })| {
        (check.is_err(), is_short_of_space(node), Some(node) == holder, Some(*id) != previous)
    });
    let (check, owner, volume) = best.ok_or_else(no_policy)?;
    check?;
    slots.admit(&volume.node, owner)?;
    let new_id = RepositoryId::derive(&(state.version, now, volume.id));
    let repository = targets::repository(state, record, active, &volume.node, new_id).map_err(Obstacle::Failed)?;
    let dump = owner.replica().zip(policy.dump.clone()).map(|(replica, dump)| PlannedDump { replica, dump });
    // A user who asks for a backup may be about to repair something, and must not lose the snapshot from before the damage.
    let is_requested = state.backups.requests.contains(&(subject.clone(), BackupKind::Backup));
    // In a damaged repository, a new snapshot reuses the damaged data, and an old one may be the last that can be restored.
    let keep = (!is_requested && !repository.damaged).then_some(policy.keep);
    let action = BackupAction::Backup { volume: volume.id, initialize: !repository.initialized, dump };
    let task = new_task(subject, &repository, &volume.node, action, now);
    Ok(TaskRecord { volume: BackupSubject::new(owner, &volume.key), keep, ..task })
}

/// Checks that a volume can be captured now, and has its owner's newest data.
fn check_volume(
    state: &State,
    seen: &Observations,
    policy: &BackupPolicy,
    owner: &VolumeOwner,
    volume: &VolumeRecord,
) -> Result<(), Obstacle> {
    let node = &volume.node;
    if !state.is_available(node) {
        return Err(Obstacle::Unready(format!("node {node} is unavailable")));
    }
    if let Some(fault) = &volume.fault {
        return Err(Obstacle::Unready(fault.to_string()));
    }
    if state.volumes.is_contested(owner, volume) {
        return Err(Obstacle::Unready("another copy may be newer".into()));
    }
    if volume.preparation.is_some() || seen.node(node.as_str()).is_none() {
        return Err(Obstacle::Busy("its node has not reported it yet"));
    }
    if state.move_of(owner).is_some() {
        return Err(Obstacle::Busy("it is being moved"));
    }
    let Some(replica) = owner.replica() else {
        let job_runs = !owner.shared && !state.placed_replicas(owner).is_empty();
        return if job_runs { Err(Obstacle::Busy("the job is running")) } else { Ok(()) };
    };
    if (policy.dump.is_some() || state.volumes.members(&owner.service).len() > 1)
        && !seen.report(node.as_str(), &replica).is_some_and(is_healthy)
    {
        if crate::reconcile::is_waking(state, seen, &replica) {
            return Err(Obstacle::Busy("its service is waking"));
        }
        return Err(Obstacle::Unready(format!("{replica} is not healthy")));
    }
    Ok(())
}

/// Returns the reason why a task for `subject` cannot start.
pub(crate) fn backup_waits_for(
    state: &State,
    seen: &Observations,
    subject: &BackupSubject,
    kind: BackupKind,
) -> Option<String> {
    match plan_task(state, seen, &Slots::new(state), subject, kind, seen.last_tick()).err()? {
        Obstacle::Busy(reason) => Some(reason.to_owned()),
        Obstacle::Unready(reason) => Some(reason),
        Obstacle::Failed(failure) => Some(failure.to_string()),
    }
}
