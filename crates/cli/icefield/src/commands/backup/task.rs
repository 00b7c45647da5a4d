use clap::Args;
use icefield_api::operations::RequestBackup;
use icefield_api::{BackupCause, BackupFailure, BackupKind, BackupOutcome, BackupRequest, BackupStatus, VolumeOwner};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::environment::now;

use super::progress::{ProgressText, poll};
use super::{backups_of, full_owner, with_hint};
use crate::{output, render};

/// The arguments of `icefield backup create` and `icefield backup verify`.
#[derive(Debug, Args)]
pub(super) struct BackupTaskArgs {
    /// The service, the replica (db/0), the job, or the shared volume (shared:media)
    owner: VolumeOwner,
    /// Return immediately, without waiting for completion
    #[arg(long)]
    no_wait: bool,
}

pub(super) async fn run(client: &Client, kind: BackupKind, arguments: &BackupTaskArgs) -> Result<(), CommandError> {
    let owner = full_owner(client, &arguments.owner).await?;
    if arguments.no_wait {
        client.call(RequestBackup, [], &BackupRequest { owner, kind }).await?;
        return output::line(&format!("the {kind} is queued; check progress with `icefield backup list`"));
    }
    for BackupStatus { owner, key, latest, .. } in complete(client, &owner, kind).await? {
        output::line(&match (kind, latest) {
            (BackupKind::Backup, Some(snapshot)) => {
                format!("{owner} {key}: saved {}", render::backup_snapshot(&snapshot, now()))
            }
            _ => format!("{owner} {key}: the {kind} succeeded"),
        })?;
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
        let failure = match find(&volumes, volume).and_then(|volume| new_outcome(&before, volume, kind)) {
            Some(outcome) => outcome.failure.clone(),
            None => Some(BackupFailure::new(BackupCause::Cancelled, "the task was removed before it finished")),
        };
        if let Some(failure) = failure {
            error = error.cause(format!("{} {}: {failure}", volume.owner, volume.key));
            last_failure = Some(failure);
        }
    }
    last_failure.map_or(Ok(volumes), |failure| Err(with_hint(error, &failure)))
}

/// Returns the outcome of the last task of this kind, unless `before` had it already. An earlier success says nothing about this task.
fn new_outcome<'a>(before: &[BackupStatus], volume: &'a BackupStatus, kind: BackupKind) -> Option<&'a BackupOutcome> {
    let earlier = find(before, volume).and_then(|volume| volume.outcomes.get(&kind));
    volume.outcomes.get(&kind).filter(|outcome| Some(*outcome) != earlier)
}

fn find<'a>(volumes: &'a [BackupStatus], wanted: &BackupStatus) -> Option<&'a BackupStatus> {
    volumes.iter().find(|volume| volume.owner == wanted.owner && volume.key == wanted.key)
}
