//! Drives the restores in progress.

use icefield_api::{BackupCause, BackupFailure, RestorePhase};
use icefield_plan::BackupAction;
use icefield_spec::{Name, Timestamp};

use super::restore_plan::misfit;
use super::slots::Slots;
use super::tasks::new_task;
use crate::State;
use crate::observe::Observations;
use crate::state::{BackupSubject, BackupUpdate, Restore, RestorePlan, TaskRecord, VolumeToRestore};

/// Starts the listings or downloads that `restore` still needs.
pub(super) fn start_tasks(state: &State, restore: &Restore, slots: &mut Slots<'_>, now: Timestamp) {
    let key = &restore.plan.request.owner;
    for volume in &restore.plan.volumes {
        let Some(task) = next_task(state, restore, volume, now) else { continue };
        // A running backup of another service's volume finishes first, because it may prune the repository.
        let blocks = |other: &TaskRecord| {
            let is_same = other.restore.as_ref() == Some(key) && other.action == task.action;
            other.subject == task.subject && (is_same || matches!(other.action, BackupAction::Backup { .. }))
        };
        if !slots.tasks().any(blocks) && slots.admit_urgent(&volume.node, &volume.owner).is_ok() {
            slots.start(task);
        }
    }
}

fn next_task(state: &State, restore: &Restore, volume: &VolumeToRestore, now: Timestamp) -> Option<TaskRecord> {
    let record = state.backups.records.get(&volume.source)?;
    let (repository, action) = if restore.unlisted.contains(&volume.source) {
        // Former repositories are no longer written.
        (record.repositories.last()?, BackupAction::List)
    } else {
        let chosen = restore.snapshots.get(restore.unwritten.get(&volume.id)?)?;
        let snapshot = chosen.snapshot.id.clone();
        let at = chosen.snapshot.wal.and(restore.plan.request.at);
        let action = BackupAction::Restore { snapshot, volume: volume.id, dump: chosen.dump.clone(), at };
        (record.repository(chosen.repository)?, action)
    };
    Some(TaskRecord {
        volume: BackupSubject::new(&volume.owner, &volume.key),
        restore: Some(restore.plan.request.owner.clone()),
        ..new_task(&volume.source, repository, &volume.node, action, now)
    })
}

/// Returns the update that completes or aborts `restore`, if it is over.
pub(super) fn end(state: &State, seen: &Observations, restore: &Restore) -> Option<BackupUpdate> {
    let plan = &restore.plan;
    let key = || plan.request.owner.clone();
    let abort =
        |why: String| Some(BackupUpdate::AbortRestore(key(), BackupFailure::new(BackupCause::Interrupted, why)));
    if let Some(node) = plan.nodes.values().find(|node| !state.is_available(node)) {
        return abort(format!("node {node} is unavailable"));
    }
    let mut previous_nodes = plan.replaced_owners(state).filter_map(|owner| state.volumes.pin(owner));
    if restore.phase() != RestorePhase::Stopping || !previous_nodes.all(|node| has_stopped(state, seen, plan, node)) {
        return None;
    }
    for VolumeToRestore { id, node, .. } in &plan.volumes {
        if !seen.inventory(node)?.volumes.contains_key(id) {
            return abort(format!("the restored volume has disappeared from {node}"));
        }
    }
    // Something else may have taken the capacity meanwhile.
    if let Some(unplaced) = misfit(state, plan) {
        return abort(format!("{} no longer fits on its new node", unplaced.replica));
    }
    Some(BackupUpdate::CompleteRestore(key()))
}

/// Returns true if `node` runs no user of the previous volumes. A lost node cannot be waited for, and gets no traffic.
fn has_stopped(state: &State, seen: &Observations, plan: &RestorePlan, node: &Name) -> bool {
    let Some(record) = state.nodes.get(node).filter(|record| !record.lost && !record.removed) else { return true };
    seen.node(node.as_str()).is_some_and(|observed| {
        // During a recovery, agents keep reporting the replicas that wait for a missing volume.
        let mut present = observed.replicas.values().filter(|report| state.recovery.is_none() || report.pid.is_some());
        observed.generation == record.generation && !present.any(|report| plan.affects(state, &report.replica))
    })
}
