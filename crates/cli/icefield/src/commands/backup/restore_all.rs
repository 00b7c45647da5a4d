//! `icefield backup restore --all`: the restore of every lost volume, as after the loss of all machines.

use std::collections::BTreeSet;

use icefield_api::operations::ListBackups;
use icefield_api::{BackupStatus, RestoreRequest, RestoredVolume, VolumeOwner};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::environment::now;
use icefield_plan::RecoveryTarget;
use icefield_spec::Millis;

use super::restore::{preview, start, wait_for_replicas, wait_for_volumes};
use crate::commands::volume::require_confirmation;
use crate::{output, render};

const LATEST: Option<RecoveryTarget> = Some(RecoveryTarget::Latest);

/// Restores the newest backup of each lost volume, with its WAL. One that fails does not hold up the others.
///
/// # Errors
/// A volume is still lost afterwards, or a replica is not healthy within `timeout`.
pub(super) async fn run(client: &Client, is_confirmed: bool, timeout: Millis) -> Result<(), CommandError> {
    let lost = lost_volumes(client).await?;
    if lost.is_empty() {
        return output::line("no volume is lost");
    }
    let mut restored = Vec::new();
    // An interrupted run of this command leaves a restore running.
    for restore in client.call(ListBackups, [], &()).await?.restores {
        if !restore.phase.is_finished() && lost.iter().any(|volume| restore.involves(&volume.owner)) {
            restored.extend(wait_for_volumes(client, restore).await.inspect_err(output::report).unwrap_or_default());
        }
    }
    let lost = lost_volumes(client).await?;
    let owners: BTreeSet<VolumeOwner> =
        lost.into_iter().filter(|volume| volume.target.is_some()).map(|volume| volume.owner).collect();
    let mut requests = Vec::new();
    for owner in owners {
        let mut request = RestoreRequest { owner, from: None, snapshot: None, at: LATEST, node: None };
        match preview(client, &mut request).await {
            Ok(preview) => {
                output::print(&render::restore_preview(&preview, LATEST, now()))?;
                requests.push(request);
            }
            Err(error) => output::report(&error),
        }
    }
    if !is_confirmed && !requests.is_empty() {
        require_confirmation("Restore?")?;
    }
    for request in &requests {
        restored.extend(restore_if_lost(client, request).await.inspect_err(output::report).unwrap_or_default());
    }
    // Replicas may need each other to become healthy, so none is waited for until all have their data.
    let lost = lost_volumes(client).await?;
    if lost.is_empty() {
        return wait_for_replicas(client, &restored, LATEST, timeout).await;
    }
    let error =
        CommandError::new(format!("restored {} of {} lost volumes", restored.len(), restored.len() + lost.len()))
            .hint("run the command again once the cause is fixed");
    let describe = |BackupStatus { owner, key, target, .. }: &BackupStatus| match target {
        Some(target) => format!("{owner} {key} could not be restored from {target}"),
        None => format!("{owner} {key} has no backup; `icefield volume release {owner}` starts with empty volumes"),
    };
    Err(lost.iter().map(describe).fold(error, CommandError::cause))
}

async fn restore_if_lost(client: &Client, request: &RestoreRequest) -> Result<Vec<RestoredVolume>, CommandError> {
    // Owners that share a volume are restored together, and may be taking writes by now.
    if !lost_volumes(client).await?.iter().any(|volume| volume.owner == request.owner) {
        return Ok(Vec::new());
    }
    wait_for_volumes(client, start(client, request).await?).await
}

async fn lost_volumes(client: &Client) -> Result<Vec<BackupStatus>, CommandError> {
    let mut volumes = client.call(ListBackups, [], &()).await?.volumes;
    volumes.retain(|volume| volume.lost);
    Ok(volumes)
}
