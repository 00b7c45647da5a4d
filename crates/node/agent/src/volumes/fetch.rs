//! Copies a migrating volume from its source node.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::TryStreamExt as _;
use icefield_api::{CopyFailure, CopyProgress, CopyState, VolumeMetadata};
use icefield_archive::{MirrorReceiver, MirrorRecord, RecordReader};
use icefield_client::{HttpOptions, send_untrusted};
use icefield_fs::untrusted::remove_tree;
use icefield_plan::{Epoch, VolumeFetch, VolumeId};
use icefield_runtime::data::DataDir;
use icefield_spec::Bytes;
use rustix::fs::syncfs;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::VolumeStore;
use super::routes::SIZE_HEADER;
use super::space::{SpaceLimitedReader, available_space};
use crate::Security;

/// The time for which the source node may be unreachable. After it, the move is aborted and the replica continues there.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for the response head, and between two records. The source sums the sizes of all files, and flushes its disk.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of interrupted transfers.
const MAX_INTERRUPTIONS: u32 = 5;
/// The interval between reports of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The size of the write buffer, in bytes.
const BUFFER_SIZE: usize = 256 << 10;
/// The number of bytes between two syncs. Unsynced data would prolong the downtime.
const SYNC_EVERY_BYTES: u64 = 256 << 20;

/// The result of an attempt that did not complete the copy.
enum FailedAttempt {
    /// The source node is unreachable.
    Unreachable(String),
    /// The transfer was interrupted or corrupted.
    Interrupted(String),
    /// This node cannot store the copy.
    Failed(CopyFailure, String),
}

/// Returns the staging directory of an incomplete copy.
pub(super) fn staging_directory(dirs: &DataDir, id: VolumeId, epoch: Epoch) -> PathBuf {
    dirs.incomplete_volumes().join(format!("{id}-{epoch}"))
}

/// Copies a volume, and returns the state of the copy at the end. `report` is called with the states before.
#[tracing::instrument(name = "copy_volume", skip_all, fields(volume = %id))]
pub(super) async fn fetch(
    id: VolumeId,
    fetch: VolumeFetch,
    store: VolumeStore,
    security: Security,
    report: impl Fn(CopyState) + Clone + Send + 'static,
) -> CopyState {
    // Only a complete copy gets its final name.
    match store.inspect(id) {
        Some(stored) if stored.epoch() == Some(fetch.epoch) => return CopyState::Done,
        Some(_) => return CopyState::Failed { reason: CopyFailure::Exists },
        None => {}
    }
    let mut last_activity = Instant::now();
    let mut interruptions = 0;
    loop {
        let gives_up = match attempt(id, &fetch, &store, &security, report.clone()).await {
            Ok(()) => return CopyState::Done,
            Err(FailedAttempt::Unreachable(error)) => (last_activity.elapsed() > CONNECT_TIMEOUT).then_some(error),
            Err(FailedAttempt::Interrupted(error)) => {
                last_activity = Instant::now();
                interruptions += 1;
                // The next attempt starts over, so the replica must not be stopped yet.
                report(CopyState::Copying(CopyProgress::default()));
                tracing::warn!(from = %fetch.from, error, "volume copy interrupted");
                (interruptions >= MAX_INTERRUPTIONS).then_some(error)
            }
            Err(FailedAttempt::Failed(reason, error)) => {
                tracing::error!(from = %fetch.from, error, "cannot copy the volume to this node");
                return CopyState::Failed { reason };
            }
        };
        if let Some(error) = gives_up {
            tracing::error!(from = %fetch.from, url = fetch.url, error, "cannot fetch the volume");
            return CopyState::Failed { reason: CopyFailure::Unreachable };
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn attempt(
    id: VolumeId,
    fetch: &VolumeFetch,
    store: &VolumeStore,
    security: &Security,
    report: impl Fn(CopyState) + Send + 'static,
) -> Result<(), FailedAttempt> {
    let url = format!("{}/v1/moving-volumes/{id}/{}", fetch.url, fetch.epoch);
    let options = HttpOptions { separate_connections: true, ..HttpOptions::default() };
    let http = security.node_http_client(options, &fetch.from);
    let reply = timeout(RESPONSE_TIMEOUT, send_untrusted(http.client().get(url))).await;
    let reply = reply.map_err(|_| FailedAttempt::Unreachable("the source node timed out".into()))?;
    let reply = reply.map_err(|error| FailedAttempt::Unreachable(error.to_string()))?;
    match reply.status().as_u16() {
        200 => {}
        // The other agent may not have the node config yet that lets this node copy.
        status => return Err(FailedAttempt::Unreachable(format!("the source node returned status {status}"))),
    }
    let size = reply.headers().get(&SIZE_HEADER).and_then(|size| size.to_str().ok()?.parse().ok());
    let total =
        size.ok_or_else(|| FailedAttempt::Interrupted("the source node did not report the volume's size".into()))?;
    let staged = staging_directory(store.dirs(), id, fetch.epoch);
    let metadata = VolumeMetadata::new(id, fetch.epoch, fetch.owner.clone(), fetch.key.clone());

    let (near, far) = tokio::io::duplex(BUFFER_SIZE);
    let body = StreamReader::new(reply.bytes_stream().map_err(io::Error::other));
    // If this task is cancelled, the stream ends early, and so does the thread that receives it.
    let far = SyncIoBridge::new(far);
    let store = store.clone();
    let receiving = spawn_blocking(move || {
        receive(far, &staged, total, report)?;
        store.add_copy(&staged, &metadata).map_err(write_failure)
    });
    let (pumped, received) = tokio::join!(pump(body, near, RESPONSE_TIMEOUT), receiving);
    match (pumped, received.map_err(|error| FailedAttempt::Interrupted(error.to_string()))?) {
        (Err(cause), Err(FailedAttempt::Interrupted(_))) => Err(FailedAttempt::Interrupted(cause.to_string())),
        (_, received) => received,
    }
}

/// Forwards everything from `from`, unless it sends nothing for the time `limit`.
pub(super) async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl tokio::io::AsyncWrite + Unpin,
    limit: Duration,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_SIZE];
    loop {
        let read = timeout(limit, from.read(&mut buffer)).await.map_err(|_| io::ErrorKind::TimedOut)??;
        // If the reader has stopped, it reports why.
        if read == 0 || to.write_all(&buffer[..read]).await.is_err() {
            return Ok(());
        }
    }
}

fn check_space(volumes: &Path, needed: u64) -> Result<(), FailedAttempt> {
    let free = available_space(volumes);
    match free.map_err(|error| FailedAttempt::Failed(CopyFailure::Unwritable, error.to_string()))? {
        free if free > needed => Ok(()),
        free => {
            Err(FailedAttempt::Failed(CopyFailure::DiskFull, format!("{needed} bytes are needed, and {free} are free")))
        }
    }
}

/// Receives a volume of about `total` bytes into the directory `staged`.
fn receive(stream: impl io::Read, staged: &Path, total: u64, report: impl Fn(CopyState)) -> Result<(), FailedAttempt> {
    remove_tree(staged).map_err(write_failure)?;
    DirBuilder::new().recursive(true).mode(0o700).create(staged).map_err(write_failure)?;
    check_space(staged, total)?;
    // `syncfs` reports only the errors since its descriptor was opened.
    let directory = File::open(staged).map_err(write_failure)?;
    let sync = || syncfs(&directory).map_err(|error| write_failure(error.into()));
    let mut receiver = MirrorReceiver::new(staged).map_err(write_failure)?;
    let mut records = RecordReader::new(io::BufReader::new(SpaceLimitedReader::new(stream, staged)));
    let mut copied = 0;
    let mut synced = 0;
    let mut has_caught_up = false;
    let mut next_report = Instant::now();
    while let Some(record) = records.read().map_err(read_failure)? {
        receiver.apply(record).map_err(write_failure)?;
        if let MirrorRecord::Write { data, .. } = record {
            copied += data.len() as u64;
        }
        if record == MirrorRecord::CaughtUp || copied - synced >= SYNC_EVERY_BYTES {
            sync()?;
            synced = copied;
        }
        if record == MirrorRecord::CaughtUp {
            has_caught_up = true;
            report(CopyState::CaughtUp);
        } else if !has_caught_up && Instant::now() >= next_report {
            next_report = Instant::now() + PROGRESS_INTERVAL;
            report(CopyState::Copying(CopyProgress {
                copied: Bytes::new(copied.min(total)),
                total: Bytes::new(total),
            }));
        }
    }
    receiver.finish().map_err(write_failure)?;
    sync()
}

fn read_failure(error: io::Error) -> FailedAttempt {
    match error.kind() {
        io::ErrorKind::StorageFull => write_failure(error),
        _ => FailedAttempt::Interrupted(error.to_string()),
    }
}

fn write_failure(error: io::Error) -> FailedAttempt {
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    let reason = if is_full { CopyFailure::DiskFull } else { CopyFailure::Unwritable };
    FailedAttempt::Failed(reason, error.to_string())
}
