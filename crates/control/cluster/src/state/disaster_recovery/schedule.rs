//! The schedule of the control plane's backups, and their conditions.

use icefield_api::{ClusterBackupKind, ClusterBackupRuns, Condition, ConditionKind, Severity};
use icefield_backoff::Backoff;
use icefield_spec::{BackupTarget, Millis, Revision, Schedule, Timestamp};

use super::ClusterBackupRun;
use crate::State;
use crate::count::count;
use crate::state::ago;

/// The minimum time between two backups that follow changes, and the first retry delay.
const MIN_INTERVAL: Millis = Millis::new(30_000);
/// The delay after a failure.
const BACKOFF: Backoff = Backoff::new(MIN_INTERVAL.duration(), std::time::Duration::from_mins(16));
/// The time that a scheduled backup may take.
const OVERDUE_AFTER: Millis = Millis::new(3_600_000);

impl State {
    /// Returns the run that the leader must start at `now`, if any.
    pub fn due_cluster_backup(&self, now: Timestamp) -> Option<ClusterBackupRun> {
        if self.is_provisional() {
            return None;
        }
        let policy = self.spec.as_ref()?.backup.as_ref()?;
        let record = self.cluster_backup.as_ref()?;
        let status = &record.status;
        let contents = self.irreplaceable_contents();
        let external = || self.backups.records.values().filter_map(|volume| volume.external_repository());
        let run = |kind, applies_retention| {
            let requested = status.runs(kind).requested;
            let target = status.target.clone();
            ClusterBackupRun {
                kind,
                applies_retention,
                key_generation: self.key_generation(),
                target,
                requested,
                contents,
                repositories: external().collect(),
            }
        };
        let is_scheduled = status.latest.as_ref().is_none_or(|latest| has_fired(&policy.schedule, latest.time, now));
        let has_changed = record.contents != Some(contents)
            && status.backup.finished.is_none_or(|finished| now - finished >= MIN_INTERVAL);
        // This change is not batched, because a volume's backup is unconfirmed until then.
        let has_new_repository = external().any(|id| !record.repositories.contains(&id));
        let backup = is_due(&status.backup, is_scheduled || has_changed || has_new_repository, now)
            .then(|| run(ClusterBackupKind::Backup, is_due(&status.backup, is_scheduled, now)));

        let verified = status.verify.finished.unwrap_or(status.since);
        let is_scheduled = policy.verify.as_ref().is_some_and(|schedule| has_fired(schedule, verified, now));
        let verify = is_due(&status.verify, is_scheduled && status.latest.is_some(), now)
            .then(|| run(ClusterBackupKind::Verify, false));
        // They take turns, so that neither starves if runs are slower than their schedule.
        backup.into_iter().chain(verify).min_by_key(|run| status.runs(run.kind).finished)
    }

    /// Hashes what a restored cluster cannot work out again. A change of it does not wait for the next scheduled backup.
    fn irreplaceable_contents(&self) -> Revision {
        let spec = self.history.back().map(|entry| entry.version);
        let secrets = (self.secrets.last, self.secrets.records.len());
        let branches: Vec<_> =
            self.repositories.iter().map(|(name, repository)| (name, &repository.branches)).collect();
        let volumes: Vec<_> = self.volumes.iter().map(|(_, record)| (record.id, record.is_attached())).collect();
        let repositories: Vec<_> = self.backups.repository_ids().collect();
        Revision::of(&(spec, secrets, branches, volumes, repositories, &self.trust.users, &self.trust.mark))
    }

    /// Returns the conditions that would impede a disaster recovery.
    pub(crate) fn disaster_recovery_conditions(&self, now: Timestamp) -> Vec<Condition> {
        let new = |kind, message: String| Condition::new(kind, Severity::Ticket, "cluster/backups".into(), message);
        let mut all = Vec::from_iter(self.standby_condition());
        if self.is_provisional() {
            return all;
        }
        let Some(spec) = &self.spec else { return all };
        let policies = spec.volume_backups().map(|(_, _, policy)| policy);
        let mut targets =
            spec.backup.as_deref().into_iter().chain(policies).filter_map(|policy| policy.target.as_ref());
        if !self.is_recovery_key_exported() && targets.any(|target| !matches!(target, BackupTarget::Node { .. })) {
            let message = "the recovery key was never exported, so no backup can be read if all servers are lost";
            let hint = "run `icefield cluster recovery-key FILE`, and keep the file outside the cluster";
            all.push(new(ConditionKind::RecoveryKeyNotExported, message.into()).hint(hint));
        }
        let Some((policy, record)) = spec.backup.as_ref().zip(self.cluster_backup.as_ref()) else { return all };
        let status = &record.status;
        if let Some(error) = &status.backup.error {
            let message = format!("the backup of the control plane to {} has failed: {error}", status.target);
            all.push(new(ConditionKind::BackupFailed, message).hint("`icefield cluster backup` retries it now"));
        } else if let Some(latest) = status.latest.as_ref().filter(|latest| latest.missing_packages > 0) {
            let packages = count(latest.missing_packages, "package");
            let message = format!("the last backup of the control plane lacks {packages} that no server had");
            let hint = "apply or push again to upload what is missing, then run `icefield cluster backup`";
            all.push(new(ConditionKind::BackupFailed, message).hint(hint));
        }
        if let Some(error) = &status.verify.error {
            let message = format!("the test restore of the control plane from {} has failed: {error}", status.target);
            let hint = "`icefield cluster backup --verify` retries it now";
            all.push(new(ConditionKind::BackupVerifyFailed, message).hint(hint));
        }
        let deadline = now - OVERDUE_AFTER;
        let overdue = match &status.latest {
            _ if status.since > deadline => None,
            None => Some("the control plane has no backup".to_owned()),
            Some(latest) => has_fired(&policy.schedule, latest.time, deadline)
                .then(|| format!("the last good backup of the control plane began {}", ago(now, latest.time))),
        };
        if let Some(message) = overdue {
            let condition = new(ConditionKind::BackupOverdue, message).hint("run `icefield cluster backup`");
            all.push(Condition { severity: Severity::Page, ..condition });
        }
        all
    }
}

/// Returns true if a run was requested, must be retried, or `is_wanted` and no backoff delays it.
fn is_due(runs: &ClusterBackupRuns, is_wanted: bool, now: Timestamp) -> bool {
    if runs.requested > runs.served {
        return true;
    }
    match runs.failures.checked_sub(1).zip(runs.finished) {
        Some((retries, failed)) => now - failed >= BACKOFF.exact_delay(retries).into(),
        None => is_wanted,
    }
}

/// Returns true if `schedule` has a time after `since`, and not after `until`.
fn has_fired(schedule: &Schedule, since: Timestamp, until: Timestamp) -> bool {
    schedule.timetable().ok().and_then(|timetable| timetable.next_run_after(since)).is_some_and(|next| next <= until)
}
