//! The limits on concurrent tasks.
//!
//! A tenant controls how long its dumps and targets take. So no team may exhaust a limit, and restores do not share one with backups.

use std::collections::BTreeSet;

use icefield_api::{Heartbeat, VolumeOwner};
use icefield_plan::BackupAction;
use icefield_spec::Name;

use crate::State;
use crate::state::{BackupUpdate, TaskRecord};

/// A maximum for all teams together, and a lower one for each.
#[derive(Clone, Copy)]
struct SlotLimit {
    total: usize,
    per_team: usize,
}

const TASKS_IN_CLUSTER: SlotLimit = SlotLimit { total: 64, per_team: 32 };
/// Counts the owners with backups or test restores, because the volumes of one owner are backed up together.
const OWNERS_ON_NODE: SlotLimit = SlotLimit { total: 3, per_team: 2 };
const BACKUPS_ON_NODE: SlotLimit = SlotLimit { total: 16, per_team: 8 };
const RESTORES_ON_NODE: SlotLimit = SlotLimit { total: 4, per_team: 3 };
const _: () = assert!(BACKUPS_ON_NODE.total + RESTORES_ON_NODE.total <= Heartbeat::MAX_BACKUP_TASKS);

/// The running tasks, and those that this pass starts.
pub(super) struct Slots<'a> {
    state: &'a State,
    started: Vec<TaskRecord>,
}

impl<'a> Slots<'a> {
    pub(super) fn new(state: &'a State) -> Self {
        Self { state, started: Vec::new() }
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = &TaskRecord> {
        self.state.backups.tasks.values().chain(&self.started)
    }

    /// Returns true if no further scheduled task can start.
    pub(super) fn are_full(&self) -> bool {
        self.tasks().filter(|task| task.is_exclusive()).count() >= TASKS_IN_CLUSTER.total
    }

    /// Returns true if `node` can start a backup or test restore for `owner`.
    pub(super) fn admit(&self, node: &Name, owner: &VolumeOwner) -> bool {
        // The backups of one owner's volumes start together.
        let has_sibling = self.started.iter().any(|task| {
            task.node == *node && task.volume.owner == *owner && matches!(task.action, BackupAction::Backup { .. })
        });
        let backups = || self.tasks().filter(|task| task.is_exclusive());
        let on_node = || backups().filter(|task| task.node == *node).map(|task| &task.volume.owner);
        if !self.is_below(BACKUPS_ON_NODE, owner, on_node()) {
            return false;
        }
        has_sibling
            || self.is_below(OWNERS_ON_NODE, owner, on_node().collect::<BTreeSet<_>>())
                && self.is_below(TASKS_IN_CLUSTER, owner, backups().map(|task| &task.volume.owner))
    }

    /// Returns true if `node` can start a listing or a restore for `owner`.
    pub(super) fn admit_urgent(&self, node: &Name, owner: &VolumeOwner) -> bool {
        let restores = || self.tasks().filter(|task| !task.is_exclusive());
        let on_node = restores().filter(|task| task.node == *node).map(|task| &task.volume.owner);
        self.is_below(RESTORES_ON_NODE, owner, on_node)
            && self.is_below(TASKS_IN_CLUSTER, owner, restores().map(|task| &task.volume.owner))
    }

    /// Returns true if `owner` can get a slot, given the holder of each one that is taken.
    fn is_below<'h>(
        &self,
        limit: SlotLimit,
        owner: &VolumeOwner,
        holders: impl IntoIterator<Item = &'h VolumeOwner>,
    ) -> bool {
        let own = self.team(owner);
        let teams: Vec<_> = holders.into_iter().map(|holder| self.team(holder)).collect();
        teams.len() < limit.total && teams.iter().filter(|team| **team == own).count() < limit.per_team
    }

    /// Returns the team of the owner's namespace or branch environment; `None` for the fleet.
    fn team<'s>(&'s self, owner: &'s VolumeOwner) -> Option<&'s str> {
        let namespace = owner.service.namespace()?;
        let team = self.state.spec.as_ref().and_then(|spec| spec.namespaces.get(namespace)?.team.as_ref());
        Some(team.map_or(namespace, Name::as_str))
    }

    pub(super) fn start(&mut self, task: TaskRecord) {
        self.started.push(task);
    }

    pub(super) fn into_updates(self) -> impl Iterator<Item = BackupUpdate> {
        self.started.into_iter().map(|task| BackupUpdate::Start(Box::new(task)))
    }
}
