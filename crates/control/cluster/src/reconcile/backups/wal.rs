//! Takes a base backup out of turn when the archived WAL no longer leads to the present.

use icefield_api::{BackupKind, BackupRequest, WalReport};
use icefield_plan::VolumeId;
use icefield_spec::{Millis, Timestamp};

use crate::State;
use crate::observe::Observations;
use crate::state::{Archiver, BackupStep};

/// The time from a break to the backup. After a restore, the user may want to check the data, and restore again.
const DELAY: Millis = Millis::new(600_000);

/// Returns the report about an archiver.
pub(crate) fn wal_report<'a>(seen: &'a Observations, volume: VolumeId, archiver: &Archiver) -> Option<&'a WalReport> {
    seen.node(archiver.node.as_str())?.archives.iter().find(|report| report.volume == volume)
}

/// Returns the request for such a backup.
pub(super) fn repair(state: &State, seen: &Observations, now: Timestamp) -> Option<BackupStep> {
    state.backups.archivers.iter().find_map(|(volume, archiver)| {
        let (subject, report) = (&archiver.subject, wal_report(seen, *volume, archiver)?);
        let record = state.backups.records.get(subject)?;
        let (_, latest) = record.latest()?;
        // The number of a lineage is the time when it began.
        let new_lineage = report.lineage.filter(|number| latest.wal.is_none_or(|wal| wal.base.lineage < *number));
        // Backups that fail find another node for the repository.
        let is_stranded = archiver.holder.as_ref().is_some_and(|holder| !state.is_available(holder));
        let reported = report.dropped_at.max(report.waiting_since.filter(|_| is_stranded));
        let broken_at = new_lineage
            .map(Timestamp::from_millis)
            .max(reported)
            .filter(|at| *at > latest.time && now - *at > DELAY)?;
        // A backup that has failed is retried anyway, and one that has succeeded since then has not helped.
        let is_due = record.outcomes.get(&BackupKind::Backup).is_none_or(|last| last.at < broken_at + DELAY)
            && !state.backups.requests.contains(&(subject.clone(), BackupKind::Backup))
            && !state.backups.tasks.values().any(|task| task.subject == *subject);
        is_due.then(|| BackupStep::Request(BackupRequest { owner: subject.owner.clone(), kind: BackupKind::Backup }))
    })
}
