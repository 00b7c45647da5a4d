//! Disaster recovery: the record of the control plane's backups, and the cluster that is restored from one on new machines.
//!
//! The leader takes these backups itself. `schedule` tells it when, and derives the conditions. `standby` keeps a restored cluster from
//! harming the original, which is still alive in a rehearsal.

mod schedule;
mod standby;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use icefield_api::{ClusterBackupKind, ClusterBackupRuns, ClusterBackupStatus, ClusterSnapshot, Line};
use icefield_plan::RepositoryId;
use icefield_secrets::KeyId;
use icefield_spec::{Revision, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Effect, State};

/// The backups of the control plane at the declared target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterBackupRecord {
    /// The part that users see.
    pub status: ClusterBackupStatus,
    /// The fingerprint of what the last good backup holds.
    contents: Option<Revision>,
    /// The repositories outside the cluster in which a restore of the last good backup looks for the snapshots of volumes.
    pub(crate) repositories: BTreeSet<RepositoryId>,
}

/// A backup or test restore that the leader runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterBackupRun {
    /// The kind of run.
    pub kind: ClusterBackupKind,
    /// True if retention follows the backup. It does not after a mere change, which may be the mistake that the previous snapshot undoes.
    pub applies_retention: bool,
    /// The generation of the recovery key, which names the repository.
    #[serde(default)]
    pub key_generation: usize,
    target: String,
    /// The number of requests before it began.
    requested: u64,
    /// The fingerprint of the state when it began.
    contents: Revision,
    /// The volumes' current repositories outside the cluster when it began.
    repositories: BTreeSet<RepositoryId>,
}

/// A change of the records of disaster recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DisasterRecoveryStep {
    /// Requests a run outside the schedule.
    Request(ClusterBackupKind),
    /// Records the outcome of a run.
    Finish {
        /// The run.
        run: ClusterBackupRun,
        /// The snapshot that it has taken, even if retention has failed afterwards.
        snapshot: Option<ClusterSnapshot>,
        /// The error, if it has failed.
        error: Option<Line>,
    },
    /// Records that an admin has exported this recovery key.
    KeyExported(KeyId),
    /// Ends the standby.
    Promote,
}

impl ClusterBackupRecord {
    const fn runs_mut(&mut self, kind: ClusterBackupKind) -> &mut ClusterBackupRuns {
        match kind {
            ClusterBackupKind::Backup => &mut self.status.backup,
            ClusterBackupKind::Verify => &mut self.status.verify,
        }
    }
}

impl State {
    pub(super) fn disaster_recovery_step(&mut self, at: Timestamp, step: DisasterRecoveryStep) -> Effect {
        match step {
            DisasterRecoveryStep::Request(kind) => {
                let Some(record) = &mut self.cluster_backup else { return Effect::Nothing };
                record.runs_mut(kind).requested += 1;
            }
            DisasterRecoveryStep::Finish { run, snapshot, error } => {
                let is_current = run.key_generation == self.key_generation();
                let record =
                    self.cluster_backup.as_mut().filter(|record| is_current && record.status.target == run.target);
                let Some(record) = record else { return Effect::Nothing };
                if snapshot.is_some() {
                    record.status.latest = snapshot;
                    record.contents = Some(run.contents);
                    record.repositories = run.repositories;
                }
                let runs = record.runs_mut(run.kind);
                runs.served = run.requested.min(runs.requested);
                runs.finished = Some(at);
                runs.failures = if error.is_some() { runs.failures.saturating_add(1) } else { 0 };
                runs.error = error;
            }
            DisasterRecoveryStep::KeyExported(id) => self.exported_recovery_key = Some(id),
            DisasterRecoveryStep::Promote => return self.promote(at),
        }
        Effect::Noted
    }

    /// Starts a new record if the applied spec has another target.
    pub(super) fn follow_cluster_backup_target(&mut self, at: Timestamp) {
        let target = self.spec.as_ref().and_then(|spec| spec.cluster_backup_target()).map(ToString::to_string);
        if target.as_ref() != self.cluster_backup.as_ref().map(|record| &record.status.target) {
            let status =
                target.map(|target| ClusterBackupStatus { target, since: at, ..ClusterBackupStatus::default() });
            self.cluster_backup =
                status.map(|status| ClusterBackupRecord { status, contents: None, repositories: BTreeSet::new() });
        }
    }

    /// Returns the number of rotations of the recovery key. Each key has repositories of its own: a new password would not keep out
    /// somebody who has opened one, because restic's master key never changes.
    pub fn key_generation(&self) -> usize {
        self.secrets.key.as_ref().map_or(0, |key| key.recovery.generation())
    }

    /// Begins the backups for a recovery key that an admin has just supplied.
    pub(super) fn follow_recovery_key(&mut self, at: Timestamp) {
        self.exported_recovery_key = self.secrets.key.as_ref().map(|key| key.recovery.id.clone());
        self.cluster_backup = None;
        self.follow_cluster_backup_target(at);
        self.reschedule_all_backups(at);
    }

    /// Returns true if an admin has exported the cluster's recovery key.
    pub fn is_recovery_key_exported(&self) -> bool {
        self.secrets.key.as_ref().is_some_and(|key| self.exported_recovery_key.as_ref() == Some(&key.recovery.id))
    }
}
