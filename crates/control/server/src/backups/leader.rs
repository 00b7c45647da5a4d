use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{ClusterBackupKind, ClusterSnapshot};
use icefield_cluster::state::{ClusterBackupRun, DisasterRecoveryStep};
use icefield_cluster::{Command, State};
use icefield_fs::RESERVED_BYTES;
use icefield_raft::{DirectoryDisk, Disk, Leader, Member};
use icefield_restic::{Labels, Location, Repository};
use icefield_spec::BackupTarget;

use super::download::download;
use super::{ClusterBackupError, PACKAGES, REPLACED_BY, REPOSITORY, STATE, Scratch, blocking, remove};
use crate::RestoreSecrets;
use crate::context::{Context, credentials};

/// The interval between two checks of the schedule.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Takes and tests backups whenever this server is the leader, until cancelled. `data` is the server's directory.
#[tracing::instrument(name = "cluster_backup", skip_all)]
pub(crate) async fn run(context: Arc<Context>, data: PathBuf) {
    let mut leader = context.group.leader();
    // restic runs in another working directory.
    let directory = std::path::absolute(&data).unwrap_or(data).join("backup.tmp");
    loop {
        // Its links would keep deleted packages on the disk.
        let scratch = Scratch::clear(directory.clone());
        let Ok(term) = leader.wait_for(|leader| matches!(leader, Leader::Me(_))).await.map(|term| term.clone()) else {
            return;
        };
        tokio::select! {
            _ = leader.wait_for(|leader| *leader != term) => {}
            () = run_as_leader(&context, &scratch.0) => {}
        }
    }
}

async fn run_as_leader(context: &Context, scratch: &Path) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let state = context.group.state().await;
        if state.cluster_backup.is_none() {
            remove(scratch);
            continue;
        }
        let Some(step) = run_due(context, &state, scratch).await else { continue };
        // Without this record the run is still due, and would be repeated at once.
        while context
            .group
            .propose(Command::DisasterRecovery { at: context.clock.now(), step: step.clone() })
            .await
            .is_err()
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Executes the run that is due, if any, and returns the step that records its outcome.
async fn run_due(context: &Context, state: &State, scratch: &Path) -> Option<DisasterRecoveryStep> {
    let run = state.due_cluster_backup(context.clock.now())?;
    let policy = state.spec.as_ref()?.backup.as_ref()?;
    let target = policy.target.as_ref()?;
    let latest = state.cluster_backup.as_ref()?.status.latest.as_ref();
    let ClusterBackupRun { kind, applies_retention, key_generation, .. } = run;
    let mut snapshot = None;
    let outcome = async {
        let repository = open(context, target, key_generation, scratch).await?;
        if kind == ClusterBackupKind::Verify {
            return verify(context, &repository, latest.ok_or(ClusterBackupError::NoSnapshots)?, scratch).await;
        }
        // A repository that has disappeared must raise an alert, and not be replaced by an empty one.
        if latest.is_none() {
            repository.init().await?;
        }
        snapshot = Some(back_up(context, &repository, scratch).await?);
        if let Some(former) = key_generation.checked_sub(1).filter(|_| latest.is_none()) {
            let marked = mark_replaced(context, state, &open(context, target, former, scratch).await?, scratch).await;
            marked.unwrap_or_else(
                |error| tracing::warn!(%error, "cannot mark the repository of the former recovery key"),
            );
        }
        if applies_retention {
            repository.apply_retention(&policy.keep).await?;
        }
        Ok(())
    }
    .await;
    match &outcome {
        Ok(()) => tracing::info!(?kind, %target, "succeeded"),
        Err(error) => tracing::warn!(?kind, %target, %error, "failed"),
    }
    Some(DisasterRecoveryStep::Finish { run, snapshot, error: outcome.err().map(|error| error.to_string().into()) })
}

/// Returns the repository of a generation of the recovery key.
async fn open(
    context: &Context,
    target: &BackupTarget,
    generation: usize,
    scratch: &Path,
) -> Result<Repository, ClusterBackupError> {
    let mut name = REPOSITORY.to_owned();
    if generation > 0 {
        let key = context.vault.recovery_key_of(&*context.group.state().await, generation);
        name = format!("{name}-{}", key.map_err(|error| ClusterBackupError::Credentials(error.to_string()))?.id());
    }
    let credentials = credentials(context, (&name, generation), target, target.secret_names(), None).await;
    let credentials = credentials.map_err(|error| ClusterBackupError::Credentials(error.message().into()))?;
    let location = Location::of(target, &name, &credentials.secrets)?;
    Ok(Repository::new(location, credentials.password, &scratch.join("restic")))
}

/// Adds an empty snapshot to the repository of a former key, so that nobody takes the one before for the cluster's last.
async fn mark_replaced(
    context: &Context,
    state: &State,
    former: &Repository,
    scratch: &Path,
) -> Result<(), ClusterBackupError> {
    let tags = Vec::from_iter(state.secrets.key.iter().map(|key| format!("{REPLACED_BY}{}", key.recovery.id)));
    tokio::fs::write(scratch.join(STATE), []).await?;
    former.backup(scratch, &[STATE], &Labels { host: REPOSITORY.into(), time: context.clock.now(), tags }).await?;
    Ok(())
}

async fn back_up(
    context: &Context,
    repository: &Repository,
    scratch: &Path,
) -> Result<ClusterSnapshot, ClusterBackupError> {
    let time = context.clock.now();
    let state = context.group.current_state().await?;
    let packages = context.packages.gather(&state).await?;
    // A lost package must not keep the state and the secrets from being backed up.
    let missing_packages = packages.missing.len() as u64;
    let store = context.packages.packages().clone();
    let staged = scratch.join("snapshot");
    let staged = blocking(move || {
        store.link_into(&staged.join(PACKAGES), &packages.present)?;
        fs::write(staged.join(STATE), icefield_raft::encode_backup(&state)?)?;
        Ok(staged)
    })
    .await?;
    let labels = Labels { host: REPOSITORY.into(), time, tags: Vec::new() };
    let summary = repository.backup(&staged, &[STATE, PACKAGES], &labels).await?;
    Ok(ClusterSnapshot { id: summary.snapshot, time, bytes: summary.bytes, missing_packages })
}

/// Restores `snapshot` into a temporary directory, by the same code as a real restore.
async fn verify(
    context: &Context,
    repository: &Repository,
    snapshot: &ClusterSnapshot,
    scratch: &Path,
) -> Result<(), ClusterBackupError> {
    let key = context.vault.recovery_key(&*context.group.state().await);
    let key = key.map_err(|error| ClusterBackupError::Credentials(error.to_string()))?;
    let data = Scratch::clear(scratch.join("restored"));
    let disk: Arc<dyn Disk> = Arc::new(DirectoryDisk::open(data.0.clone())?);
    // A package exists twice while it is imported.
    let needed = 2 * snapshot.bytes + RESERVED_BYTES;
    if disk.free()? < needed {
        return Err(ClusterBackupError::NoSpace(needed));
    }
    repository.check().await?;
    let mut backup = download(repository, Some(&snapshot.id), &data.0).await?;
    if let Some(package) = backup.corrupt_packages.pop() {
        return Err(ClusterBackupError::CorruptPackage(package));
    }
    let me = Member::new(context.group.name(), context.api.clone());
    blocking(move || {
        crate::restore(&disk, me, icefield_raft::new_group(), &backup.state, RestoreSecrets::Standby(&key))?;
        drop(data);
        Ok(())
    })
    .await
}
