//! Copies a migrating volume from its source node.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::TryStreamExt as _;
use icefield_api::{CopyFailure, CopyProgress, CopyState, VolumeMetadata};
use icefield_archive::ExactUnpackError;
use icefield_client::{Http, HttpOptions, send_untrusted};
use icefield_fs::untrusted::remove_tree;
use icefield_pki::ExpectedPeer;
use icefield_plan::{Epoch, VolumeFetch, VolumeId};
use icefield_runtime::data::{DataDir, VolumeDir};
use icefield_spec::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::VolumeStore;
use super::routes::SIZE_HEADER;
use super::space::{SpaceLimitedReader, available_space};
use crate::Security;

/// The idle timeout for the source node. After it, the move is aborted and the replica resumes there.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for the response head. The source first sums the sizes of all files.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time to wait for the replica to stop on the source node.
const STOP_TIMEOUT: Duration = Duration::from_secs(3600);
/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of interrupted transfers.
const MAX_INTERRUPTIONS: u32 = 5;
/// The interval between reports of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The size of the write buffer, in bytes.
const BUFFER_SIZE: usize = 256 << 10;

/// The result of an attempt that did not complete the copy.
enum FailedAttempt {
    /// The source node is unreachable.
    Unreachable(String),
    /// The source node is not ready to send yet.
    NotReady,
    /// The transfer was interrupted or corrupted.
    Interrupted(String),
    /// This node cannot store the copy.
    Failed(CopyFailure, String),
}

/// Returns the staging directory of an incomplete copy.
pub(super) fn staging_directory(dirs: &DataDir, id: VolumeId, epoch: Epoch) -> PathBuf {
    dirs.incomplete_volumes().join(format!("{id}-{epoch}"))
}

/// Copies a volume, and returns the state of the copy at the end. `report` is called with its progress.
#[tracing::instrument(name = "copy_volume", skip_all, fields(volume = %id))]
pub(super) async fn fetch(
    id: VolumeId,
    fetch: VolumeFetch,
    store: VolumeStore,
    security: Security,
    report: impl Fn(CopyProgress),
) -> CopyState {
    // Only a complete copy gets its final name.
    match store.inspect(id) {
        Some(stored) if stored.epoch() == Some(fetch.epoch) => return CopyState::Done,
        Some(_) => return CopyState::Failed { reason: CopyFailure::Exists },
        None => {}
    }
    let begin = Instant::now();
    let mut last_activity = Instant::now();
    let mut interruptions = 0;
    loop {
        let gives_up = match attempt(id, &fetch, &store, &security, &report).await {
            Ok(()) => return CopyState::Done,
            Err(FailedAttempt::Unreachable(error)) => (last_activity.elapsed() > IDLE_TIMEOUT).then_some(error),
            Err(FailedAttempt::NotReady) => {
                last_activity = Instant::now();
                (begin.elapsed() > STOP_TIMEOUT).then(|| "timed out waiting for the replica to stop".to_owned())
            }
            Err(FailedAttempt::Interrupted(error)) => {
                last_activity = Instant::now();
                interruptions += 1;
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
    report: &impl Fn(CopyProgress),
) -> Result<(), FailedAttempt> {
    let url = format!("{}/v1/moving-volumes/{id}/{}", fetch.url, fetch.epoch);
    let options = HttpOptions { separate_connections: true, ..HttpOptions::default() };
    let http = match security {
        Security::Plain(token) => Http::local(options, &token.of_node(fetch.from.as_str())),
        Security::Tls(keyring) => {
            Http::new(options, Some(keyring.client_config(ExpectedPeer::Node(fetch.from.clone()))))
        }
    };
    let reply = timeout(RESPONSE_TIMEOUT, send_untrusted(http.client().get(url))).await;
    let reply = reply.map_err(|_| FailedAttempt::Unreachable("the source node timed out".into()))?;
    let reply = reply.map_err(|error| FailedAttempt::Unreachable(error.to_string()))?;
    match reply.status().as_u16() {
        200 => {}
        503 => return Err(FailedAttempt::NotReady),
        // The other agent may not have the node config yet that lets this node copy.
        status => return Err(FailedAttempt::Unreachable(format!("the source node returned status {status}"))),
    }
    let size = reply.headers().get(&SIZE_HEADER).and_then(|size| size.to_str().ok()?.parse().ok());
    let total =
        size.ok_or_else(|| FailedAttempt::Interrupted("the source node did not report the volume's size".into()))?;
    let staged = staging_directory(store.dirs(), id, fetch.epoch);
    let metadata = VolumeMetadata::new(id, fetch.epoch, fetch.owner.clone(), fetch.key.clone());
    check_space(&store.dirs().volumes(), total)?;

    let (near, far) = tokio::io::duplex(BUFFER_SIZE);
    let body = StreamReader::new(reply.bytes_stream().map_err(io::Error::other));
    // If this task is cancelled, the archive ends early, and so does the thread that unpacks it.
    let far = SyncIoBridge::new(far);
    let store = store.clone();
    let unpacking = spawn_blocking(move || unpack(far, &staged, &store, &metadata));
    let pumped = pump(body, near, |copied| {
        report(CopyProgress { copied: Bytes::new(copied.min(total)), total: Bytes::new(total) });
    });
    let (pumped, unpacked) = tokio::join!(pumped, unpacking);
    let unpacked = unpacked.map_err(|error| FailedAttempt::Interrupted(error.to_string()))?;
    match (pumped, unpacked) {
        (_, Err(error @ FailedAttempt::Failed(..))) => Err(error),
        (Err(error), _) => Err(FailedAttempt::Interrupted(error.to_string())),
        (Ok(()), unpacked) => unpacked,
    }
}

/// Forwards everything from `from`, and reports the progress.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl tokio::io::AsyncWrite + Unpin,
    report: impl Fn(u64),
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_SIZE / 4];
    let mut copied = 0;
    let mut reported = None::<Instant>;
    loop {
        if reported.is_none_or(|reported| reported.elapsed() >= PROGRESS_INTERVAL) {
            report(copied);
            reported = Some(Instant::now());
        }
        let read = timeout(IDLE_TIMEOUT, from.read(&mut buffer)).await.map_err(|_| io::ErrorKind::TimedOut)??;
        if read == 0 {
            return Ok(());
        }
        copied += read as u64;
        if to.write_all(&buffer[..read]).await.is_err() {
            // The reader reports why it stopped.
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

/// Unpacks an archive into the directory `staged`. If it is complete, the directory becomes the volume of `metadata`.
fn unpack(
    archive: impl io::Read,
    staged: &Path,
    store: &VolumeStore,
    metadata: &VolumeMetadata,
) -> Result<(), FailedAttempt> {
    let failed = |error: io::Error| {
        let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let reason = if is_full { CopyFailure::DiskFull } else { CopyFailure::Unwritable };
        FailedAttempt::Failed(reason, error.to_string())
    };
    remove_tree(staged).map_err(failed)?;
    DirBuilder::new().recursive(true).mode(0o700).create(staged).map_err(failed)?;
    let archive = SpaceLimitedReader::new(archive, staged);
    let names = [VolumeDir::DATA_DIR_NAME.to_owned()];
    let unpacked = icefield_archive::unpack_exactly(archive, staged, Some(&names)).map_err(|error| match error {
        ExactUnpackError::Read(source) if source.kind() == io::ErrorKind::StorageFull => failed(source),
        ExactUnpackError::Write { path, source } => failed(io::Error::new(source.kind(), format!("{path}: {source}"))),
        error => FailedAttempt::Interrupted(error.to_string()),
    })?;
    if !unpacked.has_checksum {
        return Err(FailedAttempt::Interrupted("the archive is truncated".into()));
    }
    store.add_copy(staged, metadata).map_err(failed)
}
