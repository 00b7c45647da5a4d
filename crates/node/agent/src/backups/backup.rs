//! Captures a volume, and stores it as a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use icefield_api::{BackupCause, BackupFailure, BackupSnapshot, CaptureMethod, CopyProgress};
use icefield_plan::{BackupAction, BackupTask, BackupTaskId, PlannedDump, VolumeId};
use icefield_restic::Repository;
use icefield_runtime::data::VolumeDir;
use icefield_spec::{Bytes, DumpFormat};
use tokio::time::{Instant, timeout};

use super::capture::{Capture, Capturer};
use super::connection::RepositoryConnection;
use super::labels::{FileTotals, labels, list};
use super::tasks::{PROGRESS_INTERVAL, TaskRun, blocking};

/// The time for which a capture may make no progress. A dump may wait for a checkpoint or a lock.
const CAPTURE_STALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// A capture that begins when the first of its tasks waits for it.
#[derive(Clone)]
pub(super) struct PendingCapture {
    result: Shared<BoxFuture<'static, Result<Arc<Capture>, BackupFailure>>>,
    bytes: Arc<AtomicU64>,
}

enum CaptureSource {
    Files(Vec<VolumeId>),
    Dump(VolumeId, PlannedDump),
}

impl PendingCapture {
    /// Returns a capture for each backup among `tasks`. The volumes of one owner share one: a database and its log must match.
    pub(super) fn for_tasks(
        capturer: &Capturer,
        tasks: &BTreeMap<BackupTaskId, BackupTask>,
    ) -> BTreeMap<BackupTaskId, Self> {
        let mut pending = BTreeMap::new();
        let mut by_owner = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (id, task) in tasks {
            let BackupAction::Backup { volume, dump, .. } = &task.action else { continue };
            if let Some(dump) = dump {
                pending.insert(*id, Self::new(capturer.clone(), CaptureSource::Dump(*volume, dump.clone())));
            } else {
                by_owner.entry(&task.owner).or_default().insert(*id, *volume);
            }
        }
        for volumes in by_owner.into_values() {
            let shared = Self::new(capturer.clone(), CaptureSource::Files(volumes.values().copied().collect()));
            pending.extend(volumes.into_keys().map(|id| (id, shared.clone())));
        }
        pending
    }

    fn new(capturer: Capturer, source: CaptureSource) -> Self {
        let bytes = Arc::new(AtomicU64::new(0));
        let progress = Arc::clone(&bytes);
        let result = async move {
            let capture = match source {
                CaptureSource::Files(volumes) => capturer.capture(&volumes, &progress).await?,
                CaptureSource::Dump(volume, PlannedDump { replica, dump }) => {
                    capturer.dump(&replica, volume, &dump, &progress).await?
                }
            };
            Ok(Arc::new(capture))
        };
        Self { result: result.boxed().shared(), bytes }
    }

    async fn wait(mut self, run: &TaskRun) -> Result<Arc<Capture>, BackupFailure> {
        let mut last_progress = Instant::now();
        while last_progress.elapsed() < CAPTURE_STALL_TIMEOUT {
            if let Ok(result) = timeout(PROGRESS_INTERVAL, &mut self.result).await {
                return result;
            }
            let copied = Bytes::new(self.bytes.load(Ordering::Relaxed));
            if run.progress.send_if_modified(|progress| std::mem::replace(&mut progress.copied, copied) != copied) {
                last_progress = Instant::now();
            }
        }
        let minutes = CAPTURE_STALL_TIMEOUT.as_secs() / 60;
        Err(BackupFailure::new(BackupCause::Capture, format!("no progress for {minutes} minutes")))
    }
}

/// Backs up a volume, and returns the snapshots that the repository has afterwards, the new one first.
pub(super) async fn back_up(
    run: &TaskRun,
    RepositoryConnection { repository, tunnel }: &RepositoryConnection,
    capture: PendingCapture,
    volume: VolumeId,
    initialize: bool,
) -> Result<Vec<BackupSnapshot>, BackupFailure> {
    let initialized = async { if initialize { repository.init().await.map_err(Into::into) } else { Ok(()) } };
    let (capture, ()) = tokio::try_join!(capture.wait(run), initialized)?;
    store(run, repository, &capture, volume).await?;
    drop(capture);
    let id = tunnel.commit().await?;

    let mut snapshots = repository.snapshots().await?;
    snapshots.sort_by_key(|snapshot| snapshot.id == id);
    if snapshots.last().is_none_or(|snapshot| snapshot.id != id) {
        let detail = format!("the new snapshot {id:.8} is not in the repository; check the target");
        return Err(BackupFailure::new(BackupCause::Other, detail));
    }
    Ok(list(&snapshots))
}

/// Writes the data of a snapshot, and checks that it is complete.
async fn store(
    run: &TaskRun,
    repository: &Repository,
    capture: &Capture,
    volume: VolumeId,
) -> Result<(), BackupFailure> {
    let directory = capture.directory(volume);
    let wal = match &run.task.action {
        BackupAction::Backup { dump: Some(planned), .. } if planned.dump.format == DumpFormat::Postgres => {
            let data = VolumeDir::new(&directory).data();
            Some(blocking("find the end of the base backup", move || super::wal::range_of(&data)).await?)
        }
        _ => None,
    };
    let totals = blocking("measure the captured files", move || FileTotals::measure(&directory)).await?;
    run.progress.send_replace(CopyProgress { copied: Bytes::new(0), total: Bytes::new(totals.bytes) });
    let labels = labels(&run.task, volume, capture.method, capture.began, totals, wal);
    let name = if capture.method == CaptureMethod::Dump { VolumeDir::DUMP_FILE_NAME } else { VolumeDir::DATA_DIR_NAME };
    let summary = repository.backup(&capture.directory(volume), &[name], &labels).await?;
    // restic skips files that vanish, without an error.
    if summary.files != totals.files {
        let detail = format!("restic found {} files instead of {}", summary.files, totals.files);
        return Err(BackupFailure::new(BackupCause::Capture, detail));
    }
    tracing::info!(?summary, method = %capture.method, "uploaded a snapshot");
    Ok(())
}
