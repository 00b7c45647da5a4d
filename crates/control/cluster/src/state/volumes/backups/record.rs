//! The record of one volume's backups, and the times at which its tasks are due.

use std::collections::BTreeMap;
use std::fmt;

use icefield_api::{BackupCause, BackupFailure, BackupKind, BackupOutcome, BackupSnapshot, VolumeOwner};
use icefield_plan::RepositoryId;
use icefield_spec::{BackupPolicy, BackupTarget, Dump, Millis, Name, Schedule, Timestamp};
use serde::{Deserialize, Serialize};

const MINUTE: u64 = 60_000;

/// The longest wait for the first backup under a new policy. It reveals a wrong target while its author is still around.
pub(super) const FIRST_BACKUP_DELAY: Millis = Millis::new(10 * MINUTE);

/// The number of times that the retry delay doubles: from a minute to about four hours.
const MAX_BACKOFF_DOUBLINGS: u32 = 8;

/// The number of attempts that may find a repository locked without an alert. The next is 31 minutes after the first, when the lock of
/// a dead machine has expired.
pub(super) const MAX_LOCKED_ATTEMPTS: u32 = 5;

/// A volume as its backups know it. Unlike the volume's ID, this stays the same across restores.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackupSubject {
    /// The volume's owner. It has no index if the replicas of a service share their backups.
    pub owner: VolumeOwner,
    /// The volume's key.
    pub key: Name,
}

impl BackupSubject {
    pub(crate) fn new(owner: &VolumeOwner, key: &Name) -> Self {
        Self { owner: owner.clone(), key: key.clone() }
    }
}

impl fmt::Display for BackupSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the volume {:?} of {}", self.key, self.owner)
    }
}

/// The backups of one volume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct BackupRecord {
    /// The policy, while one is declared and the volume is attached.
    pub(crate) active: Option<ActivePolicy>,
    /// The repositories. The last one is the *current* one: that of the last attempted backup.
    pub(crate) repositories: Vec<RepositoryRecord>,
    pub(crate) outcomes: BTreeMap<BackupKind, BackupOutcome>,
    /// The last failure since the last success, with its time. Neither a cancellation nor a recent lock counts.
    pub(crate) unresolved: BTreeMap<BackupKind, (Timestamp, BackupFailure)>,
    /// The number of consecutive failures.
    pub(crate) failures: BTreeMap<BackupKind, u32>,
    /// The time when the last good backup finished, by the servers' clock.
    pub(crate) succeeded: Option<Timestamp>,
    /// The time at which a backup was expected before [`ActivePolicy::since`] last changed, unless one has succeeded since.
    pub(crate) earlier_deadline: Option<Timestamp>,
}

/// A declared policy, with the defaults of the cluster applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ActivePolicy {
    pub(crate) policy: BackupPolicy,
    pub(crate) target: BackupTarget,
    pub(crate) secrets_namespace: Option<Name>,
    /// The time of the last change of the other fields, of the volume's arrival on the node that stores its backups, or of that node's
    /// removal.
    pub(crate) since: Timestamp,
    /// The longest wait for the first backup after `since`.
    pub(crate) delay: Millis,
}

/// A restic repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub struct RepositoryRecord {
    /// The repository's ID.
    pub id: RepositoryId,
    /// The target that stores it. A node target names its node.
    pub target: BackupTarget,
    /// The namespace of the target's secrets; `None` for the fleet's.
    pub secrets_namespace: Option<Name>,
    /// The generation of the recovery key that its password derives from.
    #[serde(default)]
    pub key_generation: usize,
    /// True if the repository is known to have existed. It is then never created again.
    pub initialized: bool,
    /// True if a task has found it missing, and none has read it since.
    pub missing: bool,
    /// True if a restore or test restore has found it damaged, and no test restore has succeeded since.
    pub damaged: bool,
    /// True if it belongs to an earlier service, whose name another has taken. Only a named snapshot is restored from it.
    pub superseded: bool,
    /// The commands of the last dump that needs loading, for restores after the policy has changed.
    pub dump: Option<Dump>,
    /// The snapshots when the repository was last read, newest first.
    pub snapshots: Vec<BackupSnapshot>,
    /// The snapshots that the cluster has asked for and not deleted, newest first, each with the time at which its task started.
    pub confirmed: Vec<BackupSnapshot>,
}

impl RepositoryRecord {
    /// Returns a repository that no task has used yet.
    pub(crate) const fn new(id: RepositoryId, target: BackupTarget, secrets_namespace: Option<Name>) -> Self {
        Self {
            id,
            target,
            secrets_namespace,
            key_generation: 0,
            initialized: false,
            missing: false,
            damaged: false,
            superseded: false,
            dump: None,
            snapshots: Vec::new(),
            confirmed: Vec::new(),
        }
    }

    /// Returns true if the repository is in the policy's target, possibly with other credentials of the same namespace.
    pub(crate) fn is_in(&self, active: &ActivePolicy) -> bool {
        self.secrets_namespace == active.secrets_namespace && self.target.to_string() == active.target.to_string()
    }
}

/// Returns the node that `target` names.
pub(crate) const fn target_node(target: &BackupTarget) -> Option<&Name> {
    match target {
        BackupTarget::Node { node } => node.as_ref(),
        BackupTarget::S3 { .. } | BackupTarget::Sftp { .. } | BackupTarget::Directory { .. } => None,
    }
}

impl BackupRecord {
    pub(crate) fn repository(&self, id: RepositoryId) -> Option<&RepositoryRecord> {
        self.repositories.iter().find(|repository| repository.id == id)
    }

    /// Returns the current repository if it has been created, and would survive the loss of all machines.
    pub(crate) fn external_repository(&self) -> Option<RepositoryId> {
        let current = self.repositories.last()?;
        (current.initialized && target_node(&current.target).is_none()).then_some(current.id)
    }

    /// Returns the snapshots of all repositories.
    pub(crate) fn snapshots(&self) -> impl Iterator<Item = (&RepositoryRecord, &BackupSnapshot)> {
        self.repositories.iter().flat_map(|repository| repository.snapshots.iter().map(move |one| (repository, one)))
    }

    /// Returns the repositories that are not superseded, oldest first.
    pub(crate) fn own_repositories(&self) -> impl DoubleEndedIterator<Item = &RepositoryRecord> {
        self.repositories.iter().filter(|repository| !repository.superseded)
    }

    /// Returns the newest snapshot of the volume's own repositories.
    pub(crate) fn latest(&self) -> Option<(&RepositoryRecord, &BackupSnapshot)> {
        let newest = self.own_repositories().filter_map(|repository| Some((repository, repository.snapshots.first()?)));
        newest.max_by_key(|(_, snapshot)| snapshot.time)
    }

    /// Returns true if the newest snapshot is stored on `node`.
    pub(super) fn has_latest_on(&self, node: &Name) -> bool {
        self.latest().and_then(|(repository, _)| target_node(&repository.target)) == Some(node)
    }

    /// Returns the time and the cause of the last failure of a kind of task, unless one has succeeded since.
    pub(crate) fn failure(&self, kind: BackupKind) -> Option<(Timestamp, &BackupFailure)> {
        self.unresolved.get(&kind).map(|(at, failure)| (*at, failure))
    }

    /// Returns the time at which the backup after the last good one was or is scheduled.
    pub(crate) fn expected_backup(&self) -> Option<Timestamp> {
        let scheduled = self.backup_after(self.succeeded)?;
        Some(self.earlier_deadline.map_or(scheduled, |earlier| earlier.min(scheduled)))
    }

    /// Returns the time at which the next task of a kind is due, be it scheduled or a retry.
    pub(crate) fn due(&self, kind: BackupKind) -> Option<Timestamp> {
        let active = self.active.as_ref()?;
        let last = self.outcomes.get(&kind).map(|outcome| outcome.at);
        let scheduled = match kind {
            BackupKind::Backup => self.backup_after(last),
            BackupKind::Verify => {
                self.latest()?;
                next_run(active.policy.verify.as_ref()?, last.unwrap_or(active.since))
            }
            BackupKind::List => return None,
        };
        let doublings = self.failures.get(&kind).map_or(0, |count| count.saturating_sub(1).min(MAX_BACKOFF_DOUBLINGS));
        let cause = self.outcomes.get(&kind).and_then(|outcome| outcome.failure.as_ref()).map(|failure| failure.cause);
        // A node that makes the retention fail must not get further snapshots for it, which would push out the earlier ones.
        let has_failed = self.failure(kind).is_some_and(|(_, failure)| failure.cause != BackupCause::Retention);
        if !has_failed && cause != Some(BackupCause::Locked) {
            return scheduled;
        }
        let retry = last.map(|at| at + Millis::new(MINUTE << doublings));
        scheduled.into_iter().chain(retry).min()
    }

    fn backup_after(&self, last: Option<Timestamp>) -> Option<Timestamp> {
        let ActivePolicy { policy, since, delay, .. } = self.active.as_ref()?;
        match last.filter(|last| last >= since) {
            Some(last) => next_run(&policy.schedule, last),
            None => next_run(&policy.schedule, *since).into_iter().chain([*since + *delay]).min(),
        }
    }
}

fn next_run(schedule: &Schedule, after: Timestamp) -> Option<Timestamp> {
    schedule.timetable().ok()?.next_run_after(after)
}
