use icefield_api::{
    BackupCause, BackupKind, BackupOutcome, BackupRepository, BackupSnapshot, BackupStatus, BackupTaskStatus, Backups,
    CopyProgress, RestorePhase, RestorePreview, RestoreStatus, RestoredVolume,
};
use icefield_cluster::state::ago;
use icefield_command::paint::style;
use icefield_plan::RecoveryTarget;
use icefield_spec::Timestamp;

use super::{Table, amount, time};

const TIME_FORMAT: &str = "%Y-%m-%d %H:%M:%S %Z";

/// Renders the table of volumes with their last good backups.
pub(crate) fn backups(volumes: &[BackupStatus], now: Timestamp) -> String {
    if volumes.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["OWNER", "VOLUME", "LAST BACKUP", "TEST RESTORE", "TARGET", "NOTE"]);
    for volume in volumes {
        let latest = match &volume.latest {
            Some(snapshot) => ago(now, snapshot.time),
            None => style("none").yellow().to_string(),
        };
        let verified = match volume.outcomes.get(&BackupKind::Verify) {
            Some(BackupOutcome { at, failure: None }) => format!("passed {}", ago(now, *at)),
            Some(BackupOutcome { at, .. }) => style(format!("failed {}", ago(now, *at))).red().to_string(),
            None => String::new(),
        };
        let target = volume.target.clone().unwrap_or_default();
        table.row([volume.owner.to_string(), volume.key.to_string(), latest, verified, target, note(volume)]);
    }
    table.render()
}

fn note(volume: &BackupStatus) -> String {
    let mut notes = Vec::new();
    if volume.lost {
        notes.push(style("the volume is lost").red().to_string());
    }
    if volume.damaged {
        notes.push(style("the repository is damaged").red().to_string());
    } else if let Some(reason) = &volume.unavailable {
        notes.push(style(format!("the newest backup cannot be restored: {reason}")).red().to_string());
    }
    if volume.schedule.is_none() {
        notes.push("backups are off".to_owned());
    } else if let Some(BackupOutcome { failure: Some(failure), .. }) = volume.outcomes.get(&BackupKind::Backup) {
        let cause =
            if failure.cause == BackupCause::Other { failure.detail.to_string() } else { failure.cause.to_string() };
        notes.push(style(format!("backup failed: {cause}")).red().to_string());
    } else if !volume.lost && volume.target.is_none() && volume.tasks.is_empty() {
        notes.push("waiting for the first backup".to_owned());
    }
    notes.extend(volume.tasks.iter().map(backup_progress));
    notes.join("; ")
}

/// Renders volumes, the restores that have not succeeded, and the snapshots of each repository.
pub(crate) fn backups_in_detail(all: &Backups, now: Timestamp) -> String {
    if all.volumes.is_empty() {
        return "there are no local volumes, and no backups\n".into();
    }
    let mut blocks = vec![backups(&all.volumes, now)];
    let restores = all.restores.iter().filter(|restore| restore.phase != RestorePhase::Done);
    blocks.extend(restores.map(|restore| format!("{}\n", restore_progress(restore))));
    blocks.extend(all.repositories.iter().map(|repository| snapshots(repository, now)));
    blocks.join("\n")
}

fn snapshots(repository: &BackupRepository, now: Timestamp) -> String {
    let BackupRepository { id, owner, key, target, snapshots } = repository;
    let heading = format!("{owner} {key}: repository {id} on {target}");
    if snapshots.is_empty() {
        return format!("{heading}\nno snapshots are known\n");
    }
    let mut table = Table::new(["SNAPSHOT", "TIME", "TAKEN", "SIZE", "METHOD", "VOLUME ID"]);
    for snapshot in snapshots {
        table.row([
            snapshot.id.short().to_owned(),
            time(snapshot.time, TIME_FORMAT),
            ago(now, snapshot.time),
            snapshot.size.map(amount).unwrap_or_default(),
            snapshot.method.to_string(),
            snapshot.volume.to_string(),
        ]);
    }
    let mut ranges: Vec<(Timestamp, Timestamp)> = Vec::new();
    for (from, until) in snapshots.iter().rev().filter_map(|one| one.wal.and_then(|wal| Some((wal.from, wal.until?)))) {
        match ranges.last_mut() {
            Some((_, end)) if from <= *end => *end = until.max(*end),
            _ => ranges.push((from, until)),
        }
    }
    // Both ends are rounded inwards, so that they can be restored as they are shown.
    let show = |millis: u64| time(Timestamp::from_millis(millis), TIME_FORMAT);
    let line = |(from, until): &(Timestamp, Timestamp)| {
        format!(
            "--at restores any time from {} to {}\n",
            show(from.millis().saturating_add(999)),
            show(until.millis().saturating_sub(1))
        )
    };
    format!("{heading}\n{}{}", table.render(), ranges.iter().rev().map(line).collect::<String>())
}

/// Describes the data that a restore of `snapshot` to `at` gives.
pub(crate) fn restored_data(snapshot: &BackupSnapshot, at: Option<RecoveryTarget>, now: Timestamp) -> String {
    let base = backup_snapshot(snapshot, now);
    let until = match (snapshot.wal, at) {
        (Some(_), Some(RecoveryTarget::Time(time))) => Some(time),
        (Some(wal), Some(RecoveryTarget::Latest)) => wal.until,
        (Some(_), None) => return format!("{base}, without the WAL after it, which --at would add"),
        (None, _) => None,
    };
    let wal = until.map(|until| format!(", and the WAL up to {} ({})", time(until, TIME_FORMAT), ago(now, until)));
    base + &wal.unwrap_or_default()
}

/// Describes a snapshot with the age of its data.
pub(crate) fn backup_snapshot(snapshot: &BackupSnapshot, now: Timestamp) -> String {
    let size = snapshot.size.map(|size| format!(", {}", amount(size))).unwrap_or_default();
    format!(
        "snapshot {} of {} ({}{size})",
        snapshot.id.short(),
        time(snapshot.time, TIME_FORMAT),
        ago(now, snapshot.time)
    )
}

/// Describes a task that waits or runs.
pub(crate) fn backup_progress(task: &BackupTaskStatus) -> String {
    match (&task.node, &task.waits_for) {
        (Some(node), _) => format!("{} running on {node}{}", task.kind, bytes_done(task.progress)),
        (None, Some(reason)) => format!("{} waiting: {reason}", task.kind),
        (None, None) => format!("{} queued", task.kind),
    }
}

/// Describes the data that each volume would get from a restore.
pub(crate) fn restore_preview(preview: &RestorePreview, at: Option<RecoveryTarget>, now: Timestamp) -> String {
    let restored = preview.volumes.iter().map(|RestoredVolume { owner, key, node, snapshot, .. }| {
        let snapshot = snapshot.as_ref().map(|snapshot| restored_data(snapshot, at, now));
        format!("{owner} {key} on {node} gets {}\n", snapshot.as_deref().unwrap_or("a snapshot of unknown age"))
    });
    let emptied = preview.emptied.iter().map(|(owner, key)| {
        format!("{} {owner} {key} has no backup, and will start empty\n", style("warning:").yellow())
    });
    let unchanged = preview.unchanged.iter().map(|(owner, key)| {
        format!("{} {owner} {key} has no backup, and will keep its current data\n", style("warning:").yellow())
    });
    restored.chain(emptied).chain(unchanged).collect()
}

/// Describes the phase of a restore.
pub(crate) fn restore_progress(restore: &RestoreStatus) -> String {
    let owner = &restore.owner;
    match &restore.phase {
        RestorePhase::Listing => format!("restoring {owner}: reading the snapshots"),
        RestorePhase::Downloading => {
            let lines = restore.volumes.iter().map(|RestoredVolume { owner, key, node, progress, .. }| {
                format!("restoring {owner} {key} on {node}{}", bytes_done(*progress))
            });
            lines.collect::<Vec<_>>().join("\n")
        }
        RestorePhase::Stopping => format!("restoring {owner}: stopping it to switch volumes"),
        RestorePhase::Done => format!("{owner} has the restored volumes"),
        RestorePhase::Failed(failure) => format!("the restore of {owner} failed: {failure}"),
    }
}

fn bytes_done(progress: Option<CopyProgress>) -> String {
    match progress {
        Some(CopyProgress { copied, total }) if total.get() > 0 => format!(": {} of {}", amount(copied), amount(total)),
        Some(CopyProgress { copied, .. }) if copied.get() > 0 => format!(": {}", amount(copied)),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_failure_does_not_hide_the_last_good_backup() {
        let volumes = json!([
            {"owner": {"service": "cache", "index": 0}, "key": "data"},
            {
                "owner": {"service": "db", "index": 0}, "key": "data", "schedule": "0 3 * * *", "target": "node n2",
                "latest": {"id": "a".repeat(64), "time": 0, "volume": "vol-3f9a0c41d27be856", "method": "copy"},
                "outcomes": {
                    "backup": {"at": 9_000_000, "failure": {"cause": "target-full", "detail": "no space"}},
                    "verify": {"at": 7_200_000},
                },
            },
            {"owner": {"service": "new", "index": 0}, "key": "data", "schedule": "0 3 * * *"},
        ]);
        let volumes: Vec<BackupStatus> = serde_json::from_value(volumes).unwrap();
        let text = backups(&volumes, Timestamp::from_millis(10_800_000));
        insta::assert_snapshot!(console::strip_ansi_codes(&text), @"
        OWNER    VOLUME  LAST BACKUP  TEST RESTORE       TARGET   NOTE
        cache/0  data    none                                     backups are off
        db/0     data    3 h ago      passed 60 min ago  node n2  backup failed: the target is full
        new/0    data    none                                     waiting for the first backup
        ");
    }
}
