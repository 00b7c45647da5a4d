//! Starts backup tasks when they are due, records their results, and drives restores.
//!
//! At rest, a pass compares two pointers and a time, and looks at each PostgreSQL (`wal`). `agenda` has the due times, `tasks` and `targets` choose the nodes, `slots` limits
//! the concurrency, and `restore_plan` turns a user's request into volumes and nodes.

mod agenda;
mod restore_plan;
mod restores;
mod slots;
mod targets;
mod tasks;
mod wal;

use std::collections::BTreeSet;

use icefield_api::{BackupCause, BackupFailure, BackupKind, BackupSnapshot, BackupTaskState};
use icefield_plan::{BackupAction, BackupTaskId};
use icefield_spec::{Millis, ServiceName, Timestamp};

use crate::reconcile::controllers::Pass;

pub(super) use self::agenda::BackupAgenda;
pub use self::restore_plan::plan_restore;
use self::slots::Slots;
pub(crate) use self::tasks::backup_waits_for;
use self::tasks::{Obstacle, plan_task};
pub(crate) use self::wal::wal_report;
use crate::observe::Observations;
use crate::state::{BackupStep, BackupSubject, BackupUpdate, TaskRecord, target_node};
use crate::{Command, State};

/// The time for which a node may report nothing about a task. The agent itself ends a task that makes no progress.
const REPORT_TIMEOUT: Millis = Millis::new(300_000);

/// The maximum number of results in one command. Each may have a long list of snapshots.
const MAX_RESULTS: usize = 4;

/// The maximum number of tasks that one command fails without starting them.
const MAX_REFUSALS: usize = 100;

/// Returns the command that finishes or else starts tasks and restores.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let agenda = &mut pass.memory.backups;
    let finish = |(id, task): (&BackupTaskId, _)| Some(BackupUpdate::Finish(*id, result(state, seen, *id, task, now)?));
    let mut updates: Vec<BackupUpdate> = state.backups.node_tasks().filter_map(finish).take(MAX_RESULTS).collect();
    if updates.is_empty() {
        updates.extend(state.backups.restores.values().find_map(|restore| restores::end(state, seen, restore)));
    }
    if updates.is_empty() {
        agenda.update(&state.backups.records);
        updates = starts(state, seen, agenda, now);
    }
    if updates.is_empty() {
        return wal::repair(state, seen, now).map(|step| Command::Backup { at: now, step });
    }
    Some(Command::Backup { at: now, step: BackupStep::Advance { seen: state.version, updates } })
}

/// Returns the services with a due, requested or running backup, or with a restore. Dumps need their replicas.
pub(super) fn busy_services(state: &State, agenda: &BackupAgenda, now: Timestamp) -> BTreeSet<ServiceName> {
    let waiting = agenda.due(now).chain(&state.backups.requests).filter(|(_, kind)| *kind == BackupKind::Backup);
    let running = state.backups.tasks.values().filter(|task| task.kind() == Some(BackupKind::Backup));
    let owners = waiting.map(|(subject, _)| &subject.owner).chain(running.map(|task| &task.subject.owner));
    owners
        .chain(state.backups.restores.keys())
        .filter(|owner| !owner.shared)
        .map(|owner| owner.service.clone())
        .collect()
}

/// Returns the result of a task; `None` while it runs.
fn result(
    state: &State,
    seen: &Observations,
    id: BackupTaskId,
    task: &TaskRecord,
    now: Timestamp,
) -> Option<Result<Vec<BackupSnapshot>, BackupFailure>> {
    let node = &task.node;
    let fail = |cause, detail: String| Some(Err(BackupFailure::new(cause, detail)));
    let report = seen.node(node.as_str()).and_then(|observed| observed.backup_task(id));
    match (report, &task.action) {
        // Only the leader's own retention can report this, because it counts as a saved snapshot.
        (Some(BackupTaskState::Failed(failure)), _) if failure.cause == BackupCause::Retention => {
            return fail(BackupCause::Other, failure.detail.to_string());
        }
        (Some(BackupTaskState::Failed(failure)), _) => return Some(Err(failure.clone())),
        (Some(BackupTaskState::Done { snapshots }), BackupAction::Backup { volume, .. })
            if snapshots.iter().all(|snapshot| snapshot.volume != *volume) =>
        {
            return fail(BackupCause::SnapshotMissing, "the repository does not list the new snapshot".into());
        }
        // The inventory may follow in a later heartbeat.
        (_, BackupAction::Restore { volume, .. })
            if seen.inventory(node).is_none_or(|inventory| !inventory.volumes.contains_key(volume)) => {}
        (Some(BackupTaskState::Done { snapshots }), _) => return Some(Ok(snapshots.clone())),
        (Some(BackupTaskState::Running(_)) | None, _) => {}
    }
    if !state.is_available(node) {
        return fail(BackupCause::Interrupted, format!("node {node} is unavailable"));
    }
    if let Some(holder) = target_node(&task.target).filter(|holder| !state.is_available(holder)) {
        return Some(Err(targets::unavailable(holder)));
    }
    if let BackupAction::Backup { volume, .. } = task.action
        && !state.volumes.attached(&task.volume.owner).any(|record| record.id == volume && record.node == *node)
    {
        return fail(BackupCause::Interrupted, format!("the volume is no longer in use on {node}"));
    }
    let last_news = seen.node(node.as_str()).map_or(seen.since(), |observed| observed.backups_changed_at);
    if !matches!(report, Some(BackupTaskState::Running(_))) && now > task.since.max(last_news) + REPORT_TIMEOUT {
        return fail(BackupCause::Interrupted, format!("node {node} does not report the task; see its agent's log"));
    }
    None
}

/// Returns the tasks to start: those of restores, then the requested ones, then the scheduled ones, oldest first.
fn starts(state: &State, seen: &Observations, agenda: &BackupAgenda, now: Timestamp) -> Vec<BackupUpdate> {
    let mut slots = Slots::new(state);
    for restore in state.backups.restores.values() {
        restores::start_tasks(state, restore, &mut slots, now);
    }
    let requests = &state.backups.requests;
    let requested = requests.iter().map(|task| (task, true));
    let scheduled = agenda.due(now).take_while(|_| !state.is_provisional()).filter(|task| !requests.contains(*task));
    let mut refusals = Vec::new();
    for ((subject, kind), is_requested) in requested.chain(scheduled.map(|task| (task, false))) {
        if refusals.len() == MAX_REFUSALS || !is_requested && slots.are_full() {
            break;
        }
        match plan_task(state, seen, &slots, subject, *kind, now) {
            Ok(task) => {
                slots.start(task);
                if *kind == BackupKind::Backup {
                    start_siblings(state, seen, &mut slots, subject, now);
                }
            }
            Err(Obstacle::Busy(_)) => {}
            Err(Obstacle::Unready(_)) if !is_requested => {}
            Err(Obstacle::Unready(reason)) => {
                let failure = BackupFailure::new(BackupCause::Capture, reason);
                refusals.push(BackupUpdate::Refuse(subject.clone(), *kind, failure));
            }
            Err(Obstacle::Failed(failure)) => refusals.push(BackupUpdate::Refuse(subject.clone(), *kind, failure)),
        }
    }
    slots.into_updates().chain(refusals).collect()
}

/// Starts backups of the owner's other volumes with the same schedule, so that the agent captures all at one instant.
fn start_siblings(state: &State, seen: &Observations, slots: &mut Slots<'_>, subject: &BackupSubject, now: Timestamp) {
    let schedule = |of: &BackupSubject| Some(&state.backups.records.get(of)?.active.as_ref()?.policy.schedule);
    for (sibling, _) in state.backups.of(&subject.owner) {
        if sibling.owner == subject.owner
            && schedule(sibling) == schedule(subject)
            && let Ok(task) = plan_task(state, seen, slots, sibling, BackupKind::Backup, now)
        {
            slots.start(task);
        }
    }
}
