//! The limits on concurrent tasks.
//!
//! A tenant controls how long its dumps and targets take. So no team may exhaust a limit, and restores do not share one with backups.
//! Branches run unreviewed code, so their environments may not exhaust their team's share either.

use std::collections::BTreeSet;

use icefield_api::{Heartbeat, VolumeOwner};
use icefield_plan::BackupAction;
use icefield_spec::{BackupPolicy, Name};

use super::tasks::Obstacle;
use crate::State;
use crate::state::{BackupUpdate, TaskRecord};

/// A maximum for all teams together, a lower one for each, and a still lower one for all branch environments of a team.
#[derive(Clone, Copy)]
struct SlotLimit {
    total: usize,
    per_team: usize,
    for_branches: usize,
}

/// The last owner to be admitted may exceed a maximum with its further volumes, but cannot reach the next higher one.
const TASKS_IN_CLUSTER: SlotLimit = SlotLimit { total: 64, per_team: 32, for_branches: 16 };
/// Counts the owners with backups or test restores, because the volumes of one owner are backed up together.
const OWNERS_ON_NODE: SlotLimit = SlotLimit { total: 3, per_team: 2, for_branches: 1 };
const TASKS_PER_OWNER: usize = BackupPolicy::MAX_VOLUMES;
const RESTORES_ON_NODE: SlotLimit = SlotLimit { total: 4, per_team: 3, for_branches: 2 };
const _: () = assert!(TASKS_IN_CLUSTER.for_branches + TASKS_PER_OWNER <= TASKS_IN_CLUSTER.per_team);
const _: () = assert!(OWNERS_ON_NODE.total * TASKS_PER_OWNER + RESTORES_ON_NODE.total <= Heartbeat::MAX_BACKUP_TASKS);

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

    /// Checks that `node` can start a backup or test restore for `owner`.
    pub(super) fn admit(&self, node: &Name, owner: &VolumeOwner) -> Result<(), Obstacle> {
        // The backups of one owner's volumes start together.
        let has_sibling = self.started.iter().any(|task| {
            task.node == *node && task.volume.owner == *owner && matches!(task.action, BackupAction::Backup { .. })
        });
        let backups = || self.tasks().filter(|task| task.is_exclusive());
        let on_node = || backups().filter(|task| task.node == *node).map(|task| &task.volume.owner);
        if on_node().filter(|holder| *holder == owner).count() >= TASKS_PER_OWNER {
            return Err(Obstacle::Busy("tasks for its other volumes are running"));
        }
        if has_sibling {
            return Ok(());
        }
        self.check(OWNERS_ON_NODE, owner, on_node().collect::<BTreeSet<_>>())?;
        self.check(TASKS_IN_CLUSTER, owner, backups().map(|task| &task.volume.owner))
    }

    /// Checks that `node` can start a listing or a restore for `owner`.
    pub(super) fn admit_urgent(&self, node: &Name, owner: &VolumeOwner) -> Result<(), Obstacle> {
        let restores = || self.tasks().filter(|task| !task.is_exclusive());
        let on_node = restores().filter(|task| task.node == *node).map(|task| &task.volume.owner);
        self.check(RESTORES_ON_NODE, owner, on_node)?;
        self.check(TASKS_IN_CLUSTER, owner, restores().map(|task| &task.volume.owner))
    }

    /// Checks that `owner` can get a slot, given the holder of each one that is taken.
    fn check<'h>(
        &self,
        limit: SlotLimit,
        owner: &VolumeOwner,
        holders: impl IntoIterator<Item = &'h VolumeOwner>,
    ) -> Result<(), Obstacle> {
        let holders: Vec<_> = holders.into_iter().collect();
        let team = self.team(owner);
        let of_team = || holders.iter().filter(|holder| self.team(holder) == team);
        let is_branch = |holder: &VolumeOwner| holder.service.namespace() != team;
        if is_branch(owner) && of_team().filter(|holder| is_branch(holder)).count() >= limit.for_branches {
            return Err(Obstacle::Busy("other backup tasks of its team's branches are running"));
        }
        if of_team().count() >= limit.per_team {
            return Err(Obstacle::Busy("other backup tasks of its team are running"));
        }
        if holders.len() >= limit.total {
            return Err(Obstacle::Busy("other backup tasks are running"));
        }
        Ok(())
    }

    /// Returns the owner's team; `None` for the fleet.
    fn team<'s>(&'s self, owner: &'s VolumeOwner) -> Option<&'s str> {
        Some(self.state.spec.as_ref()?.team_of(owner.service.namespace()?))
    }

    pub(super) fn start(&mut self, task: TaskRecord) {
        self.started.push(task);
    }

    pub(super) fn into_updates(self) -> impl Iterator<Item = BackupUpdate> {
        self.started.into_iter().map(|task| BackupUpdate::Start(Box::new(task)))
    }
}
