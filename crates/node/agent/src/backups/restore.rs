//! Restores a snapshot into a new volume, or as a test.

use std::fs;
use std::path::PathBuf;

use icefield_api::{BackupCause, BackupFailure, BackupSnapshot, VolumeMetadata};
use icefield_plan::{Epoch, RecoveryTarget, SnapshotId, VolumeId};
use icefield_restic::Repository;
use icefield_runtime::data::VolumeDir;
use icefield_spec::{Bytes, Dump, DumpFormat};

use super::connection::RepositoryConnection;
use super::dump::prepare_load;
use super::labels::{FileTotals, list};
use super::sanitize::{SnapshotContent, sanitize};
use super::tasks::{TaskRun, blocking, create_private_directory};
use super::wal::Replay;
use crate::volumes::available_space;

/// Creates the volume `id` from a snapshot. It appears only when it is complete and synced.
pub(super) async fn restore(
    run: &TaskRun,
    connection: &RepositoryConnection,
    snapshot: &SnapshotId,
    id: VolumeId,
    dump: Option<&Dump>,
    at: Option<RecoveryTarget>,
) -> Result<(), BackupFailure> {
    let replay = match at {
        Some(target) => Some(Replay::plan(connection, snapshot, target).await?),
        None => None,
    };
    let (downloaded, content) = download(run, &connection.repository, snapshot).await?;
    if let Some(replay) = replay {
        replay.download(run, VolumeDir::new(&downloaded).data()).await?;
    }
    let loader = match (content, dump.map(|dump| &dump.format)) {
        (SnapshotContent::Files, _) => None,
        (SnapshotContent::Dump, Some(DumpFormat::Stream { restore })) => Some(restore.clone()),
        (SnapshotContent::Dump, _) => {
            let detail = "the snapshot is a dump; declare the command that loads it: dump([…], restore = […])";
            return Err(BackupFailure::new(BackupCause::Other, detail));
        }
    };
    // restic could change the owner and the mode of the directory that it wrote to, so the volume gets another one.
    let staged = VolumeDir::new(run.scratch().join("volume"));
    let metadata = VolumeMetadata::new(id, Epoch::FIRST, run.task.owner.clone(), run.task.key.clone());
    let store = run.context.store.clone();
    let install = move || {
        create_private_directory(staged.root())?;
        if let Some(command) = loader {
            fs::rename(downloaded.join(VolumeDir::DUMP_FILE_NAME), staged.root().join(VolumeDir::DUMP_FILE_NAME))?;
            create_private_directory(&staged.data())?;
            prepare_load(staged.root(), &command)?;
        } else {
            fs::rename(VolumeDir::new(downloaded).data(), staged.data())?;
        }
        store.add_copy(staged.root(), &metadata)
    };
    blocking("create the restored volume", install).await
}

/// Checks the repository, and restores its newest snapshot into a temporary directory. Returns all snapshots.
pub(super) async fn verify(run: &TaskRun, repository: &Repository) -> Result<Vec<BackupSnapshot>, BackupFailure> {
    repository.check().await?;
    let snapshots = list(&repository.snapshots().await?);
    let newest =
        snapshots.first().ok_or_else(|| BackupFailure::new(BackupCause::SnapshotMissing, "the repository is empty"))?;
    // restic 0.14 allocates a whole file at once, faster than the free space is watched. Nobody attends a scheduled test.
    if !repository.restores_holes().await? {
        let volumes = run.context.store.dirs().volumes();
        let free = Bytes::new(blocking("measure the free disk space", move || available_space(&volumes)).await?);
        if let Some(needed) = newest.size.filter(|size| *size > free) {
            let detail = format!("a test restore needs {needed}, and the node has {free} to spare");
            return Err(BackupFailure::new(BackupCause::DiskFull, detail));
        }
    }
    download(run, repository, &newest.id).await?;
    Ok(snapshots)
}

/// Writes a snapshot into the task's directory, and checks that it is complete and harmless.
async fn download(
    run: &TaskRun,
    repository: &Repository,
    snapshot: &SnapshotId,
) -> Result<(PathBuf, SnapshotContent), BackupFailure> {
    let directory = run.scratch().join("restored");
    let inspected = async {
        let has_holes = repository.restores_holes().await?;
        let snapshots = repository.snapshots().await?;
        let expected = snapshots.iter().find(|own| own.id == snapshot.as_str()).map(FileTotals::of);
        let expected = expected.ok_or_else(|| BackupFailure::new(BackupCause::SnapshotMissing, snapshot.short()))?;
        run.progress.send_modify(|progress| progress.total = Bytes::new(expected.unwrap_or_default().bytes));
        Ok::<_, BackupFailure>((has_holes, expected))
    };
    let restored = async { Ok(repository.restore(snapshot.as_str(), &directory).await?) };
    // Concurrently, because each run of restic starts slowly.
    let ((has_holes, expected), ()) = tokio::try_join!(inspected, restored)?;

    let path = directory.clone();
    let (content, found) = blocking("use the restored files", move || sanitize(&path, !has_holes)).await?;
    if let Some(expected) = expected.filter(|expected| *expected != found) {
        let detail = format!(
            "snapshot {} is incomplete: it has {} of {} files, and {} of {} bytes",
            snapshot.short(),
            found.files,
            expected.files,
            found.bytes,
            expected.bytes
        );
        return Err(BackupFailure::new(BackupCause::Damaged, detail));
    }
    Ok((directory, content))
}
