//! Runs the backup tasks of the node config. The leader limits their number and retries them.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_api::{
    BackupCause, BackupFailure, BackupReport, BackupSnapshot, BackupTaskState, CopyProgress, WalReport,
};
use icefield_plan::{BackupAction, BackupTask, BackupTaskId, PlannedBackups, PlannedRepository, VolumeId};
use icefield_runtime::data::DataDir;
use icefield_spec::Name;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;
use tracing::Instrument as _;

use super::backup::{PendingCapture, back_up};
use super::capture::Capturer;
use super::connection::RepositoryConnection;
use super::labels::list;
use super::restore::{restore, verify};
use super::wal;
use crate::Security;
use crate::outbox::Outbox;
use crate::servers::Servers;
use crate::volumes::removal::{delete_removed, move_to_trash};
use crate::volumes::{VolumeStore, available_space};

/// The minimum time between two reports of a task's progress. Each causes a heartbeat.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between checks of the free disk space.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of lists of snapshots in one heartbeat, whose size is limited.
const MAX_REPORTED_RESULTS: usize = 16;

/// The parts of the agent that tasks use.
#[derive(Clone)]
pub(crate) struct BackupContext {
    pub(crate) node: Name,
    pub(crate) servers: Servers,
    pub(crate) security: Security,
    pub(crate) store: VolumeStore,
    pub(crate) capturer: Capturer,
    /// The search path for restic.
    pub(crate) tool_path: String,
    pub(crate) events: Outbox<BackupReport>,
    pub(crate) wal_events: Outbox<WalReport>,
}

/// The node's backup tasks and WAL archivers. Dropping it cancels them.
#[derive(Default)]
pub(crate) struct BackupTasks {
    /// `None` until the agent connects to the servers.
    context: Option<BackupContext>,
    started: BTreeMap<BackupTaskId, Started<BackupTaskState>>,
    archivers: BTreeMap<(VolumeId, PlannedRepository), Started<WalReport>>,
}

struct Started<S> {
    state: S,
    handle: JoinHandle<()>,
}

impl<S> Drop for Started<S> {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

impl BackupTasks {
    pub(crate) const fn new(context: BackupContext) -> Self {
        Self { context: Some(context), started: BTreeMap::new(), archivers: BTreeMap::new() }
    }

    /// Starts the new tasks of a node config, and cancels those that it no longer has.
    pub(crate) fn sync(&mut self, PlannedBackups { tasks, archives, .. }: &PlannedBackups) {
        let Some(context) = &self.context else { return };
        self.archivers.retain(|(volume, repository), _| archives.get(volume) == Some(repository));
        for (volume, repository) in archives {
            self.archivers.entry((*volume, repository.clone())).or_insert_with(|| Started {
                state: WalReport::new(*volume),
                handle: tokio::spawn(wal::archive(context.clone(), *volume, repository.clone()).in_current_span()),
            });
        }
        self.started.retain(|id, _| tasks.contains_key(id));
        let mut new = tasks.clone();
        new.retain(|id, _| !self.started.contains_key(id));
        let mut captures = PendingCapture::for_tasks(&context.capturer, &new);
        for (id, task) in new {
            let run = TaskRun { id, task, context: context.clone(), progress: watch::Sender::default() };
            let state = BackupTaskState::Running(CopyProgress::default());
            let handle = tokio::spawn(run.run(captures.remove(&id)).in_current_span());
            self.started.insert(id, Started { state, handle });
        }
    }

    /// Records the state of a task.
    pub(crate) fn record(&mut self, BackupReport { task, state }: BackupReport) {
        if let Some(started) = self.started.get_mut(&task) {
            started.state = state;
        }
    }

    /// Records the state of an archiver.
    pub(crate) fn record_archiver(&mut self, report: WalReport) {
        if let Some((_, started)) = self.archivers.iter_mut().find(|((volume, _), _)| *volume == report.volume) {
            started.state = report;
        }
    }

    /// Returns the state of the archivers that have something to report.
    pub(crate) fn report_archivers(&self) -> Vec<WalReport> {
        let all = self.archivers.values().map(|started| started.state.clone());
        all.filter(|report| *report != WalReport::new(report.volume)).collect()
    }

    /// Returns the state of the tasks. Results beyond the limit follow once the leader has recorded the others.
    pub(crate) fn report(&self) -> Vec<BackupReport> {
        let all = self.started.iter().map(|(id, started)| BackupReport { task: *id, state: started.state.clone() });
        let (done, others): (Vec<_>, Vec<_>) = all.partition(|one| matches!(one.state, BackupTaskState::Done { .. }));
        done.into_iter().take(MAX_REPORTED_RESULTS).chain(others).collect()
    }
}

/// A task that is being run.
pub(super) struct TaskRun {
    id: BackupTaskId,
    pub(super) task: BackupTask,
    pub(super) context: BackupContext,
    pub(super) progress: watch::Sender<CopyProgress>,
}

impl TaskRun {
    /// Returns the task's private directory, which is on the file system of the volumes.
    pub(super) fn scratch(&self) -> PathBuf {
        self.context.store.dirs().incomplete_volumes().join(self.id.to_string())
    }

    #[tracing::instrument(name = "backup_task", skip_all, fields(task = %self.id, owner = %self.task.owner))]
    async fn run(self, capture: Option<PendingCapture>) {
        let result = tokio::select! {
            result = self.execute(capture) => result,
            never = self.publish_progress() => match never {},
        };
        if let Err(error) = &result {
            tracing::warn!(repository = %self.task.repository.id, %error, "backup task failed");
        }
        self.publish(result.map_or_else(BackupTaskState::Failed, |snapshots| BackupTaskState::Done { snapshots }));
    }

    async fn execute(&self, capture: Option<PendingCapture>) -> Result<Vec<BackupSnapshot>, BackupFailure> {
        // A previous agent has restored it: only a complete volume gets its final name.
        if let BackupAction::Restore { volume, .. } = self.task.action
            && self.context.store.inspect(volume).is_some()
        {
            return Ok(Vec::new());
        }
        let scratch = TaskDirectory { path: self.scratch(), dirs: self.context.store.dirs().clone() };
        let path = scratch.path.clone();
        blocking("create a temporary directory", move || create_private_directory(&path)).await?;
        let connection = RepositoryConnection::of(self).await?;
        tokio::select! {
            result = self.perform(&connection, capture) => result.map_err(|failure| connection.tunnel.explain(failure)),
            // A repository can hold more than it claims. A list writes nothing.
            failure = until_disk_is_low(&scratch.dirs), if self.task.action != BackupAction::List => Err(failure),
        }
    }

    async fn perform(
        &self,
        connection: &RepositoryConnection,
        capture: Option<PendingCapture>,
    ) -> Result<Vec<BackupSnapshot>, BackupFailure> {
        let repository = &connection.repository;
        let mut snapshots = match &self.task.action {
            BackupAction::Backup { volume, initialize, .. } => {
                let capture = capture.expect("`PendingCapture::for_tasks` covers every backup");
                back_up(self, connection, capture, *volume, *initialize).await
            }
            BackupAction::Verify => verify(self, repository).await,
            BackupAction::List => Ok(list(&repository.snapshots().await?)),
            BackupAction::Restore { snapshot, volume, dump, at } => {
                restore(self, connection, snapshot, *volume, dump.as_ref(), *at).await.map(|()| Vec::new())
            }
        }?;
        // The snapshots can be restored without their WAL.
        if let Err(error) = wal::complete_ranges(connection, &mut snapshots).await {
            tracing::warn!(%error, "cannot read the archived WAL");
        }
        Ok(snapshots)
    }

    async fn publish_progress(&self) -> std::convert::Infallible {
        let mut progress = self.progress.subscribe();
        loop {
            // This cannot fail while `self` has the sender.
            let _ = progress.changed().await;
            let CopyProgress { copied, total } = *progress.borrow_and_update();
            let copied = if total.get() == 0 { copied } else { copied.min(total) };
            self.publish(BackupTaskState::Running(CopyProgress { copied, total }));
            sleep(PROGRESS_INTERVAL).await;
        }
    }

    fn publish(&self, state: BackupTaskState) {
        self.context.events.send(BackupReport { task: self.id, state });
    }
}

/// Deletes a task's directory on drop. After a crash, the next agent does.
pub(super) struct TaskDirectory {
    pub(super) path: PathBuf,
    pub(super) dirs: DataDir,
}

impl Drop for TaskDirectory {
    fn drop(&mut self) {
        match move_to_trash(&self.dirs, &self.path) {
            Ok(()) => delete_removed(&self.dirs),
            // On a full disk, even a rename can fail.
            Err(_) => icefield_runtime::data::trash::delete_in_background(vec![self.path.clone()]),
        }
    }
}

async fn until_disk_is_low(dirs: &DataDir) -> BackupFailure {
    loop {
        let volumes = dirs.volumes();
        match blocking("measure the free disk space", move || available_space(&volumes)).await {
            Ok(0) => return BackupFailure::new(BackupCause::DiskFull, "the disk with the volumes is nearly full"),
            Ok(_) => sleep(SPACE_CHECK_INTERVAL).await,
            Err(failure) => return failure,
        }
    }
}

pub(super) fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Runs disk I/O on another thread. `action` completes the words "cannot …" in its error.
pub(super) async fn blocking<T: Send + 'static>(
    action: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, BackupFailure> {
    spawn_blocking(work).await.map_err(io::Error::other).flatten().map_err(|error| {
        let cause = match error.kind() {
            io::ErrorKind::StorageFull => BackupCause::DiskFull,
            io::ErrorKind::InvalidData => BackupCause::Damaged,
            _ => BackupCause::Other,
        };
        BackupFailure::new(cause, format!("cannot {action}: {error}"))
    })
}
