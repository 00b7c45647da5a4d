use std::time::Instant;

use clap::Args;
use icefield_api::operations::{PreviewRestore, RestoreBackup};
use icefield_api::{
    CaptureMethod, ConditionKind, ReplicaState, ReplicaStatus, RestorePhase, RestorePreview, RestoreRequest,
    RestoreStatus, RestoredVolume, ServiceStatus, Status, VolumeOwner,
};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::client::applied_spec;
use icefield_command::environment::now;
use icefield_plan::RecoveryTarget;
use icefield_spec::{Millis, Name, ServiceName};

use super::progress::{POLL_INTERVAL, ProgressText, poll};
use super::{owners, restore_all, task, with_hint};
use crate::args::time::TimeArgument;
use crate::commands::volume::require_confirmation;
use crate::{connect, output, render};

/// The arguments of `icefield backup restore`.
#[derive(Debug, Args)]
pub(super) struct RestoreVolumesArgs {
    /// The application, the service, the replica (db/0), the job, or the shared volume (shared:media) that gets the data
    #[arg(required_unless_present = "all")]
    owner: Option<VolumeOwner>,
    /// Restore every volume that is missing on its node, or whose node was removed
    #[arg(long, conflicts_with_all = ["owner", "snapshot", "at", "node", "from", "no_wait"])]
    all: bool,
    /// The snapshot, from `icefield backup list OWNER` [default: the newest]
    #[arg(long, value_name = "ID")]
    snapshot: Option<String>,
    /// The point in time, like 18:30:05, "2026-12-24 18:30 UTC", 2h (ago), or `latest`. Only postgres() has the writes between snapshots
    #[arg(long, value_name = "TIME", value_parser = recovery_target)]
    at: Option<RecoveryTarget>,
    /// The node to restore on [default: the current one, or another if that is unavailable]
    #[arg(long)]
    node: Option<Name>,
    /// Read the backups of another service, replica, job or shared volume
    #[arg(long, value_name = "OWNER")]
    from: Option<VolumeOwner>,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
    /// Return once the restore has started, without waiting for completion
    #[arg(long)]
    no_wait: bool,
    /// The maximum time to wait for healthy replicas after the download
    #[arg(long, value_name = "TIME", default_value = "10m")]
    timeout: Millis,
}

fn recovery_target(text: &str) -> Result<RecoveryTarget, String> {
    if text == "latest" {
        Ok(RecoveryTarget::Latest)
    } else {
        text.parse().map(|TimeArgument(time)| RecoveryTarget::Time(time))
    }
}

pub(super) async fn run(client: &Client, arguments: &RestoreVolumesArgs) -> Result<(), CommandError> {
    let Some(owner) = &arguments.owner else { return restore_all::run(client, arguments.yes, arguments.timeout).await };
    let from = match &arguments.from {
        Some(from) => Some(owners::resolve_one(client, from).await?),
        None => None,
    };
    let owners = match from.is_some() || arguments.snapshot.is_some() {
        true => vec![owners::resolve_one(client, owner).await?],
        false => owners::resolve(client, owner).await?,
    };
    let mut requests = Vec::new();
    for owner in owners {
        let mut request = RestoreRequest {
            owner,
            from: from.clone(),
            snapshot: arguments.snapshot.clone(),
            at: arguments.at,
            node: arguments.node.clone(),
        };
        output::print(&render::restore_preview(&preview(client, &mut request).await?, arguments.at, now()))?;
        output::line(&format!(
            "{} will not see later writes; the replaced volumes are kept as orphans",
            request.owner
        ))?;
        requests.push(request);
    }
    if !arguments.yes {
        require_confirmation("Restore?")?;
    }
    let mut restores = Vec::new();
    for request in &requests {
        restores.push(start(client, request).await?);
    }
    if arguments.no_wait {
        return output::line("the restore has started; check progress with `icefield backup list`");
    }
    output::print_to_stderr(&format!("Ctrl-C does not stop the restore; `icefield backup cancel {owner}` does\n"));
    let mut volumes = Vec::new();
    for restore in restores {
        volumes.extend(wait_for_volumes(client, restore).await?);
    }
    wait_for_replicas(client, &volumes, arguments.at, arguments.timeout).await
}

/// Reads the repositories, and returns the effect of `request`. Pins the request to the snapshots of the preview.
pub(super) async fn preview(client: &Client, request: &mut RestoreRequest) -> Result<RestorePreview, CommandError> {
    let source = request.from.as_ref().unwrap_or(&request.owner);
    let listed = task::list(client, source).await;
    let preview = client.call(PreviewRestore, [], request).await.map_err(|error| {
        let error = CommandError::from(error);
        // "No snapshots" would mislead if the target could not be read.
        let reasons = listed.as_ref().err().filter(|listing| listing.text() != error.text());
        reasons.into_iter().flat_map(CommandError::lines).fold(error, CommandError::cause)
    })?;
    if let Err(error) = listed {
        let reason = error.lines().collect::<Vec<_>>().join(": ");
        output::print_to_stderr(&format!(
            "warning: {reason}\nwarning: the target may have other snapshots than these\n"
        ));
    } else if request.snapshot.is_none() {
        // Otherwise a backup that finishes during the prompt would bring back the very data that the user wants to be rid of.
        let snapshots = preview.volumes.iter().filter_map(|volume| volume.snapshot.as_ref());
        request.snapshot = snapshots.max_by_key(|snapshot| snapshot.time).map(|snapshot| snapshot.id.to_string());
    }
    Ok(preview)
}

/// Starts a restore.
pub(super) async fn start(client: &Client, request: &RestoreRequest) -> Result<RestoreStatus, CommandError> {
    let restores = client.call(RestoreBackup, [], request).await?.restores;
    restores.into_iter().find(|restore| restore.owner == request.owner).ok_or_else(|| superseded(&request.owner))
}

/// Shows the progress of a restore until its owner has the new volumes, and returns them.
///
/// # Errors
/// The restore fails, is cancelled, or is replaced by another one.
pub(super) async fn wait_for_volumes(
    client: &Client,
    mut restore: RestoreStatus,
) -> Result<Vec<RestoredVolume>, CommandError> {
    let mut progress = ProgressText::new();
    while !restore.phase.is_finished() {
        progress.show(&render::restore_progress(&restore))?;
        let restores = poll(client, &restore.owner).await?.restores;
        let same = restores.into_iter().find(|next| next.owner == restore.owner && next.since == restore.since);
        restore = same.ok_or_else(|| superseded(&restore.owner))?;
    }
    if let RestorePhase::Failed(failure) = &restore.phase {
        let error = CommandError::new(format!("the restore of {} failed; its volumes are unchanged", restore.owner));
        return Err(with_hint(error.cause(failure.to_string()), failure));
    }
    Ok(restore.volumes)
}

fn superseded(owner: &VolumeOwner) -> CommandError {
    CommandError::new(format!("the restore of {owner} was cancelled or replaced"))
        .hint("see `icefield events` for the reason")
}

/// Waits until the replicas are healthy on their restored volumes, which includes loading dumps. Then prints the data that each has.
///
/// # Errors
/// A dump fails to load, or the wait takes longer than `timeout`.
pub(super) async fn wait_for_replicas(
    client: &Client,
    volumes: &[RestoredVolume],
    at: Option<RecoveryTarget>,
    timeout: Millis,
) -> Result<(), CommandError> {
    let begin = Instant::now();
    let mut progress = ProgressText::new();
    let spec = applied_spec(client).await?;
    let is_restored =
        |user: &ServiceName, shared| volumes.iter().any(|one| one.owner == VolumeOwner::shared(user, shared));
    let sharing =
        spec.services.iter().filter(|(name, one)| one.unit.shared_volumes().any(|key| is_restored(name, key)));
    let sharing: Vec<&ServiceName> = sharing.map(|(name, _)| name).collect();
    loop {
        let mut waiting: Vec<String> = match client.status(None, connect::NO_WAIT).await {
            Err(error) if error.is_transient() => vec![error.to_string()],
            Err(error) => return Err(error.into()),
            Ok(status) => {
                volumes.iter().try_for_each(|volume| check_load(&status, volume))?;
                let users = status.services.iter().filter(|service| sharing.contains(&&service.name));
                volumes
                    .iter()
                    .filter_map(|volume| unready(&status, volume))
                    .chain(users.filter_map(unready_user))
                    .collect()
            }
        };
        waiting.dedup();
        if waiting.is_empty() {
            break;
        }
        if begin.elapsed() >= timeout.duration() {
            let error = CommandError::new(format!("the backup is downloaded, but not in service after {timeout}"))
                .hint("the cluster keeps trying; check `icefield status` and `icefield logs`");
            return Err(waiting.into_iter().fold(error, CommandError::cause));
        }
        progress.show(&waiting.join("\n"))?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    drop(progress);
    for RestoredVolume { owner, key, node, snapshot, .. } in volumes {
        let source = snapshot.as_ref().map(|snapshot| format!(" from {}", render::restored_data(snapshot, at, now())));
        output::line(&format!("restored {owner} {key} on {node}{}", source.unwrap_or_default()))?;
    }
    Ok(())
}

/// Fails if the replica of a restored volume could not load its dump.
fn check_load(status: &Status, volume: &RestoredVolume) -> Result<(), CommandError> {
    let subject = format!("volume/{}", volume.owner);
    let failed =
        status.conditions.iter().find(|one| one.kind == ConditionKind::RestoreFailed && one.subject == subject);
    let Some(failed) = failed else { return Ok(()) };
    Err(failed.hint.iter().cloned().fold(CommandError::new(failed.message.clone()), CommandError::hint))
}

/// Returns the reason why a service that uses a restored shared volume is not up yet.
fn unready_user(service: &ServiceStatus) -> Option<String> {
    let is_up = |replica: &&ReplicaStatus| matches!(replica.state, ReplicaState::Healthy | ReplicaState::Completed);
    let up = service.replicas.iter().filter(is_up).count();
    (up < service.desired as usize).then(|| format!("{} is not healthy yet", service.name))
}

/// Returns the reason why the replica of a restored volume is not in service yet. Jobs and shared volumes have no such replica.
fn unready(status: &Status, volume: &RestoredVolume) -> Option<String> {
    let id = volume.owner.replica()?;
    let service = status.services.iter().find(|service| service.name == id.service);
    let Some(replica) = service.and_then(|service| service.replicas.iter().find(|replica| replica.index == id.index))
    else {
        let is_wanted = service.is_some_and(|service| id.index.get() < service.desired);
        let needs_load = volume.snapshot.as_ref().is_some_and(|snapshot| snapshot.method == CaptureMethod::Dump);
        return (is_wanted || needs_load).then(|| format!("{id} has not started"));
    };
    if replica.state == ReplicaState::Healthy && replica.node.as_ref() == Some(&volume.node) {
        return None;
    }
    let message = replica.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
    Some(format!("{id} is not healthy yet ({}){message}", replica.state))
}
