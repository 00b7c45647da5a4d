//! Backups of volumes, and restores from them.
//!
//! The leader starts *tasks* (`reconcile::backups`). They reach agents in node configs, and their results return in heartbeats.
//!
//! - A repository's record outlives its volume, service and node. A new target gets a new repository, and the former ones stay readable.
//!   `pruning` limits the records of deleted volumes.
//! - The repository knows its snapshots. The list here is a cache, so a restore reads it again.
//! - A node can only append to a repository, and only while it has a task on it, or archives WAL (`archivers`). `retention` decides what the leader deletes.
//! - A restore writes new volumes, and replaces the previous ones only when all are complete and their users have stopped.
//!
//! `policies` follows the spec, `steps` and `restores` execute commands, and `sources` decides which snapshot a volume gets.

mod archivers;
mod policies;
mod pruning;
mod record;
mod restores;
mod retention;
mod sources;
mod steps;

use std::collections::BTreeSet;
use std::sync::Arc;

use icefield_api::{BackupKind, RestoreStatus, StateVersion, VolumeOwner};
use icefield_plan::{
    BackupAction, BackupTask, BackupTaskId, NodeConfig, PlannedBackups, PlannedRepository, RepositoryAccess,
    RepositoryId, RepositoryLocation, VolumeId,
};
use icefield_spec::{BackupTarget, Name, Retention, Timestamp};
use imbl::{OrdMap, OrdSet, Vector};
use serde::{Deserialize, Serialize};

pub(crate) use self::archivers::Archiver;
pub(crate) use self::record::{ActivePolicy, BackupRecord, target_node};
pub use self::record::{BackupSubject, RepositoryRecord};
pub(crate) use self::restores::Restore;
pub use self::restores::{RestorePlan, VolumeToRestore};
pub use self::retention::RetentionTask;
pub use self::steps::{BackupStep, BackupUpdate};
use crate::{State, changed_keys};

/// The records of volumes' backups, by owner and key.
pub(crate) type BackupRecords = OrdMap<BackupSubject, Arc<BackupRecord>>;

/// The backups of all volumes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupTable {
    /// The version of the last [`BackupStep`].
    version: StateVersion,
    /// The volumes that have a policy or a repository.
    #[serde(with = "pairs")]
    pub(crate) records: BackupRecords,
    /// The tasks that users have requested, and that have not started.
    pub(crate) requests: OrdSet<(BackupSubject, BackupKind)>,
    /// The running tasks.
    pub(crate) tasks: OrdMap<BackupTaskId, TaskRecord>,
    /// The volumes whose WAL is archived.
    pub(crate) archivers: OrdMap<VolumeId, Archiver>,
    /// The restores in progress, by the owner that their request names.
    #[serde(with = "pairs")]
    pub(crate) restores: OrdMap<VolumeOwner, Restore>,
    /// The last finished restore of each declared owner.
    #[serde(with = "pairs")]
    pub(crate) finished_restores: OrdMap<VolumeOwner, RestoreStatus>,
    /// The volumes of the last aborted restores. A node may still complete one, which must not be taken for newer data.
    pub(crate) abandoned: Vector<VolumeId>,
}

/// A task that a node runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRecord {
    pub(crate) node: Name,
    pub(crate) since: Timestamp,
    /// The volume that the repository belongs to.
    pub(crate) subject: BackupSubject,
    pub(crate) repository: RepositoryId,
    pub(crate) target: BackupTarget,
    pub(crate) secrets_namespace: Option<Name>,
    /// The volume that is read or written.
    pub(crate) volume: BackupSubject,
    pub(crate) action: BackupAction,
    /// The retention that follows a backup; `None` to keep all snapshots.
    pub(crate) keep: Option<Retention>,
    /// True once the node has saved its snapshot and lost its access. The leader then applies the retention.
    pub(crate) is_saved: bool,
    /// The key of the restore that the task is part of.
    pub(crate) restore: Option<VolumeOwner>,
}

impl TaskRecord {
    /// Returns the kind of task; `None` if it is part of a restore.
    pub(crate) const fn kind(&self) -> Option<BackupKind> {
        match self.action {
            BackupAction::Backup { .. } => Some(BackupKind::Backup),
            BackupAction::Verify => Some(BackupKind::Verify),
            BackupAction::List if self.restore.is_none() => Some(BackupKind::List),
            BackupAction::List | BackupAction::Restore { .. } => None,
        }
    }

    /// Returns true if the task locks its repository.
    pub(crate) const fn is_exclusive(&self) -> bool {
        matches!(self.action, BackupAction::Backup { .. } | BackupAction::Verify)
    }

    const fn access(&self) -> RepositoryAccess {
        match self.action {
            BackupAction::Backup { .. } => RepositoryAccess::Append,
            BackupAction::Verify | BackupAction::List | BackupAction::Restore { .. } => RepositoryAccess::Read,
        }
    }

    /// Returns true if the task restores the volume `id`.
    pub(crate) fn writes(&self, id: VolumeId) -> bool {
        matches!(self.action, BackupAction::Restore { volume, .. } if volume == id)
    }
}

impl BackupTable {
    /// Returns true if backups were never used.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.version == StateVersion::default()
    }

    /// Returns the IDs of the repositories that are known to have been created.
    pub fn repository_ids(&self) -> impl Iterator<Item = RepositoryId> {
        let all = self.records.values().flat_map(|record| &record.repositories);
        all.filter(|repository| repository.initialized).map(|repository| repository.id)
    }

    /// Returns a repository, and the volume that it belongs to.
    pub fn repository(&self, id: RepositoryId) -> Option<(&BackupSubject, &RepositoryRecord)> {
        self.records.iter().find_map(|(subject, record)| Some((subject, record.repository(id)?)))
    }

    /// Returns true if the task `id` is running.
    pub fn has_task(&self, id: BackupTaskId) -> bool {
        self.tasks.contains_key(&id)
    }

    /// Iterates over the tasks that nodes run.
    pub(crate) fn node_tasks(&self) -> impl Iterator<Item = (&BackupTaskId, &TaskRecord)> {
        self.tasks.iter().filter(|(_, task)| !task.is_saved)
    }

    /// Returns the records whose owners [overlap](VolumeOwner::overlaps) with `owner`.
    pub(crate) fn of(&self, owner: &VolumeOwner) -> Vec<(&BackupSubject, &BackupRecord)> {
        let all = VolumeOwner { index: None, ..owner.clone() };
        let Ok(smallest_key) = Name::new("0") else { return Vec::new() };
        self.records
            .range(BackupSubject::new(&all, &smallest_key)..)
            .take_while(|(subject, _)| subject.owner.overlaps(&all))
            .filter(|(subject, _)| subject.owner.overlaps(owner))
            .map(|(subject, record)| (subject, &**record))
            .collect()
    }

    /// Forgets all work in progress, because a restored state cannot know its outcome.
    pub(in crate::state) fn forget_work(&mut self) {
        self.requests.clear();
        self.tasks.clear();
        self.archivers.clear();
        self.restores.clear();
    }

    fn record_mut(&mut self, subject: &BackupSubject) -> Option<&mut BackupRecord> {
        self.records.get_mut(subject).map(Arc::make_mut)
    }

    fn take_tasks(&mut self, is_meant: impl Fn(&TaskRecord) -> bool) -> Vec<TaskRecord> {
        let ids: Vec<BackupTaskId> = self.tasks.iter().filter(|(_, task)| is_meant(task)).map(|(id, _)| *id).collect();
        ids.iter().filter_map(|id| self.tasks.remove(id)).collect()
    }
}

impl State {
    /// Returns a repository if `node` has a task for it or archives WAL in it, with the task that gives it the most access.
    pub fn task_repository(
        &self,
        node: &Name,
        id: RepositoryId,
    ) -> Option<(BackupTaskId, RepositoryAccess, &RepositoryRecord)> {
        let tasks = self.backups.node_tasks().filter(|(_, task)| task.node == *node && task.repository == id);
        let archivers = self.backups.archivers.iter().filter(|(_, one)| one.node == *node && one.repository == id);
        let archiving =
            archivers.map(|(volume, one)| (BackupTaskId::derive(volume), RepositoryAccess::Archive, &one.subject));
        let all = tasks.map(|(id, task)| (*id, task.access(), &task.subject)).chain(archiving);
        let (task, access, subject) = all.max_by_key(|(_, access, _)| *access)?;
        Some((task, access, self.backups.records.get(subject)?.repository(id)?))
    }

    fn repository_of(&self, task: &TaskRecord) -> Option<&RepositoryRecord> {
        self.backups.records.get(&task.subject)?.repository(task.repository)
    }

    /// Returns true if `node` has joined, is declared, and is not lost.
    pub(crate) fn is_available(&self, node: &Name) -> bool {
        self.nodes.get(node).is_some_and(|record| !record.lost && !record.removed) && self.declares(node.as_str())
    }

    /// Adds a node's tasks and archivers to its config, and grants for those whose repositories it stores.
    pub(super) fn fill_backups(&self, config: &mut NodeConfig) {
        let NodeConfig { node: own, backups: PlannedBackups { tasks, archives, grants }, .. } = config;
        let mut plan = |user: &Name, access: RepositoryAccess, id, holder: Option<&Name>, is_of_tenant: bool| {
            if holder == Some(own) {
                let granted = grants.entry(id).or_default().entry(user.clone()).or_insert(access);
                *granted = access.max(*granted);
            }
            let on_node = |node: &Name| RepositoryLocation::Node {
                node: node.clone(),
                url: self.agent_url(node).map(|url| url.to_string()).unwrap_or_default(),
            };
            (user == own).then(|| PlannedRepository {
                id,
                location: holder.map_or(RepositoryLocation::External, on_node),
                is_tenant_target: holder.is_none() && is_of_tenant,
            })
        };
        for (id, task) in self.backups.node_tasks() {
            let planned = plan(
                &task.node,
                task.access(),
                task.repository,
                target_node(&task.target),
                task.secrets_namespace.is_some(),
            );
            tasks.extend(planned.map(|repository| {
                let BackupSubject { owner, key } = task.volume.clone();
                (*id, BackupTask { repository, owner, key, action: task.action.clone() })
            }));
        }
        for (volume, one) in &self.backups.archivers {
            let planned =
                plan(&one.node, RepositoryAccess::Archive, one.repository, one.holder.as_ref(), one.is_of_tenant);
            archives.extend(planned.map(|repository| (*volume, repository)));
        }
    }

    /// Returns the nodes whose tasks or archivers contain the URL of an agent.
    pub(in crate::state) fn backup_clients(&self) -> BTreeSet<Name> {
        let tasks = self.backups.tasks.values().filter(|task| target_node(&task.target).is_some());
        let archivers = self.backups.archivers.values().filter(|one| one.holder.is_some());
        tasks.map(|task| &task.node).chain(archivers.map(|one| &one.node)).cloned().collect()
    }

    /// Returns the nodes whose configs may have changed since the backups were `before`.
    pub(in crate::state) fn nodes_with_changed_backups(&self, before: &BackupTable) -> BTreeSet<Name> {
        let mut nodes = BTreeSet::new();
        for table in [before, &self.backups] {
            for task in changed_keys(&before.tasks, &self.backups.tasks).filter_map(|id| table.tasks.get(id)) {
                nodes.insert(task.node.clone());
                nodes.extend(target_node(&task.target).cloned());
            }
            for one in changed_keys(&before.archivers, &self.backups.archivers).filter_map(|id| table.archivers.get(id))
            {
                nodes.extend(one.holder.iter().chain([&one.node]).cloned());
            }
            let restores =
                changed_keys(&before.restores, &self.backups.restores).filter_map(|key| table.restores.get(key));
            let users = restores
                .flat_map(|restore| restore.plan.replaced_owners(self))
                .flat_map(|owner| self.placed_replicas(owner));
            nodes.extend(users.filter_map(|user| Some(self.placed.get(&user)?.node.clone())));
        }
        nodes
    }
}

/// Serializes a map as a list of pairs, because JSON object keys must be strings.
mod pairs {
    use imbl::OrdMap;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<K, V, S>(map: &OrdMap<K, V>, serializer: S) -> Result<S::Ok, S::Error>
    where
        K: Serialize + Ord,
        V: Serialize,
        S: Serializer,
    {
        serializer.collect_seq(map)
    }

    pub(super) fn deserialize<'de, K, V, D>(deserializer: D) -> Result<OrdMap<K, V>, D::Error>
    where
        K: Deserialize<'de> + Ord + Clone,
        V: Deserialize<'de> + Clone,
        D: Deserializer<'de>,
    {
        Ok(Vec::<(K, V)>::deserialize(deserializer)?.into_iter().collect())
    }
}
