use clap::Args;
use icefield_api::operations::RequestBackup;
use icefield_api::{BackupCause, BackupFailure, BackupKind, BackupOutcome, BackupRequest, BackupStatus, VolumeOwner};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::environment::now;

use super::progress::{ProgressText, poll};
use super::{backups_of, owners, with_hint};
use crate::{output, render};

/// The arguments of `icefield backup create` and `icefield backup verify`.
#[derive(Debug, Args)]
pub(super) struct BackupTaskArgs {
    /// The application, the service, the replica (db/0), the job, or the shared volume (shared:media)
    owner: VolumeOwner,
    /// Return immediately, without waiting for completion
    #[arg(long)]
    no_wait: bool,
}

pub(super) async fn run(client: &Client, kind: BackupKind, arguments: &BackupTaskArgs) -> Result<(), CommandError> {
    let owners = owners::resolve(client, &arguments.owner).await?;
    if arguments.no_wait {
        for owner in owners {
            client.call(RequestBackup, [], &BackupRequest { owner, kind }).await?;
        }
        return output::line(&format!("the {kind} is queued; check progress with `icefield backup list`"));
    }
    for owner in &owners {
        for BackupStatus { owner, key, latest, .. } in complete(client, owner, kind).await? {
            output::line(&match (kind, latest) {
                (BackupKind::Backup, Some(snapshot)) => {
                    format!("{owner} {key}: saved {}", render::backup_snapshot(&snapshot, now()))
                }
                _ => format!("{owner} {key}: the {kind} succeeded"),
            })?;
        }
    }
    Ok(())
}

/// Requests a task for the volumes of `owner`, and shows its progress. Returns the volumes that had one.
///
/// # Errors
/// The request is rejected, or the task does not succeed for all of them.
pub(super) async fn complete(
    client: &Client,
    owner: &VolumeOwner,
    kind: BackupKind,
) -> Result<Vec<BackupStatus>, CommandError> {
    let before = backups_of(client, owner).await?.volumes;
    let mut volumes = client.call(RequestBackup, [], &BackupRequest { owner: owner.clone(), kind }).await?.volumes;
    let has_task = |volume: &BackupStatus| volume.tasks.iter().any(|task| task.kind == kind);
    // A task may already be over when the response is written.
    volumes.retain(|volume| has_task(volume) || new_outcome(&before, volume, kind).is_some());
    let requested = volumes.clone();
    let mut progress = ProgressText::new();
    while volumes.iter().any(has_task) {
        let lines = volumes.iter().flat_map(|volume| {
            let tasks = volume.tasks.iter().map(render::backup_progress);
            tasks.map(move |task| format!("{} {}: {task}\n", volume.owner, volume.key))
        });
        progress.show(&lines.collect::<String>())?;
        volumes = poll(client, owner).await?.volumes;
        volumes.retain(|volume| find(&requested, volume).is_some());
    }
    let mut error = CommandError::new(format!("the {kind} of {owner} failed"));
    if requested.is_empty() {
        return Err(error.cause("it did not start for any volume"));
    }
    let mut last_failure = None;
    for volume in &requested {
        if let Some(failure) = task_failure(&before, find(&volumes, volume), kind) {
            error = error.cause(format!("{} {}: {failure}", volume.owner, volume.key));
            last_failure = Some(failure);
        }
    }
    last_failure.map_or(Ok(volumes), |failure| Err(with_hint(error, &failure)))
}

/// Returns the failure of a task that is over, given the volume's status `after` it.
fn task_failure(before: &[BackupStatus], after: Option<&BackupStatus>, kind: BackupKind) -> Option<BackupFailure> {
    let Some((volume, outcome)) = after.and_then(|volume| Some((volume, new_outcome(before, volume, kind)?))) else {
        return Some(BackupFailure::new(BackupCause::Cancelled, "the task was removed before it finished"));
    };
    // The cluster does not count this as a failure: retries would make retention delete older snapshots, which may be intact.
    if kind == BackupKind::Backup && volume.damaged && outcome.failure.is_none() {
        let detail = "a snapshot was written, but may reuse damaged data; `icefield backup verify` tests it";
        return Some(BackupFailure::new(BackupCause::Damaged, detail));
    }
    outcome.failure.clone()
}

/// Returns the outcome of the last task of this kind, unless `before` had it already. An earlier success says nothing about this task.
fn new_outcome<'a>(before: &[BackupStatus], volume: &'a BackupStatus, kind: BackupKind) -> Option<&'a BackupOutcome> {
    let earlier = find(before, volume).and_then(|volume| volume.outcomes.get(&kind));
    volume.outcomes.get(&kind).filter(|outcome| Some(*outcome) != earlier)
}

fn find<'a>(volumes: &'a [BackupStatus], wanted: &BackupStatus) -> Option<&'a BackupStatus> {
    volumes.iter().find(|volume| volume.owner == wanted.owner && volume.key == wanted.key)
}

/// Reads the snapshots of `owner` from their target. Gives up after a minute, so that the last known ones can be used.
pub(super) async fn list(client: &Client, owner: &VolumeOwner) -> Result<(), CommandError> {
    let listed =
        tokio::time::timeout(std::time::Duration::from_mins(1), complete(client, owner, BackupKind::List)).await;
    listed.unwrap_or_else(|_| Err(CommandError::new("the snapshot listing timed out"))).map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_backup_into_a_damaged_repository_is_no_success() {
        let volume = json!({
            "owner": {"service": "db", "index": 0}, "key": "data", "damaged": true,
            "outcomes": {"backup": {"at": 1}, "list": {"at": 1}},
        });
        let volume: BackupStatus = serde_json::from_value(volume).unwrap();
        assert_eq!(task_failure(&[], Some(&volume), BackupKind::Backup).unwrap().cause, BackupCause::Damaged);
        assert_eq!(task_failure(&[], Some(&volume), BackupKind::List), None, "a restore begins with a listing");
    }
}
