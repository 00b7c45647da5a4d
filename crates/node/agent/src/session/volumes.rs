//! Exports and imports of a replica's volumes.

use std::fs::{self, DirBuilder};
use std::io::{self, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Json, Response};
use axum::routing::{get, post};
use futures_util::TryStreamExt as _;
use icefield_api::SessionEnd;
use icefield_archive::{ExactUnpackError, decompress, pack_exactly, unpack_directory_exactly, unpack_exactly};
use icefield_plan::ReplicaId;
use icefield_runtime::data::DataDir;
use icefield_runtime::process::lock_holder;
use icefield_runtime::wrap_imported_bind;
use icefield_spec::{BindUpload, Millis, Name};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};

use crate::volumes::removal::{delete_removed, move_to_trash};
use crate::volumes::{HoldError, ReplicaVolumes, SpaceLimitedReader, VolumeHolds};

/// The size of the transfer buffer, in bytes.
const BUFFER_SIZE: usize = 256 << 10;

/// The timeout for a client that stops reading. The replica is down during the transfer.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The direction of a transfer.
#[derive(Debug, Clone)]
pub(super) enum VolumeAction {
    Export,
    /// See [`icefield_api::SessionRequest::ImportVolumes`].
    Import {
        replace: bool,
        into: Option<Name>,
    },
}

/// A transfer of all volumes of a replica from or to a client.
pub(super) struct VolumeTransfer {
    dirs: DataDir,
    holds: VolumeHolds,
    id: ReplicaId,
    action: VolumeAction,
    archive: DuplexStream,
    client: Arc<TransferState>,
}

/// The shared state of the session's request handlers.
struct TransferState {
    /// The client's end of the archive stream, until a request handler takes it.
    archive: Mutex<Option<DuplexStream>>,
    /// The result of the transfer, with a summary for the user.
    outcome: watch::Sender<Option<Result<String, Arc<TransferError>>>>,
}

/// An error while exporting or importing volumes.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error("the agent has stopped")]
    AgentStopped,
    #[error(transparent)]
    Hold(#[from] HoldError),
    #[error("{0} already has data; --replace deletes it")]
    NotEmpty(ReplicaId),
    #[error("another process uses the volumes of {0}")]
    InUse(ReplicaId),
    #[error("the archive has no files")]
    Empty,
    #[error("{0} has no volume {1}")]
    NoVolume(ReplicaId, Name),
    #[error("the replica would not see the files for {key}: it mounts only {part:?} of that volume")]
    Unseen { key: Name, part: PathBuf },
    #[error("{0}")]
    Unpack(#[from] ExactUnpackError),
    #[error("{0}")]
    Failed(#[from] io::Error),
}

impl VolumeTransfer {
    pub(super) fn new(dirs: DataDir, holds: VolumeHolds, id: ReplicaId, action: VolumeAction) -> Self {
        let (archive, far) = tokio::io::duplex(BUFFER_SIZE);
        let client = TransferState { archive: Mutex::new(Some(far)), outcome: watch::Sender::new(None) };
        Self { dirs, holds, id, action, archive, client: Arc::new(client) }
    }

    /// Returns the routes within the session, which mirror those of `exec`.
    pub(super) fn router(&self) -> Router {
        Router::new()
            .route("/output", get(read_archive))
            .route("/input", post(write_archive))
            .route("/errors", get(message))
            .route("/end", get(end))
            .with_state(Arc::clone(&self.client))
    }

    /// Runs the transfer. The replica restarts afterwards, even if this is cancelled.
    pub(super) async fn run(self) {
        let Self { dirs, holds, id, action, archive, client } = self;
        let done = match action {
            VolumeAction::Export => export(&dirs, &holds, &id, archive).await,
            VolumeAction::Import { replace, into } => import(&dirs, &holds, &id, archive, (replace, into)).await,
        };
        let outcome = done.map(|down| format!("{id} was stopped for {down}, and is starting again")).map_err(Arc::new);
        if let Err(error) = &outcome {
            tracing::warn!(replica = %id, %error, "volume export or import failed");
        }
        client.outcome.send_replace(Some(outcome));
    }
}

/// Writes a replica's volumes to `archive`. Returns the replica's downtime.
#[tracing::instrument(name = "export_volumes", skip_all, fields(replica = %id))]
async fn export(
    dirs: &DataDir,
    holds: &VolumeHolds,
    id: &ReplicaId,
    mut archive: DuplexStream,
) -> Result<Millis, TransferError> {
    let hold = holds.hold(id, "waiting for its volumes to be exported").await?;
    let begin = Instant::now();
    let own = quiesced_volumes(holds, id)?;
    let (near, mut far) = tokio::io::duplex(BUFFER_SIZE);
    let near = SyncIoBridge::new(near);
    let paths: Vec<_> = own.ids.into_iter().map(|(key, volume)| (key, dirs.volume(volume).data())).collect();
    let packing = spawn_blocking(move || {
        let directories: Vec<(&str, &Path)> = paths.iter().map(|(key, path)| (key.as_str(), path.as_path())).collect();
        pack_exactly(&directories, near)
    });
    let mut buffer = vec![0; BUFFER_SIZE / 4];
    loop {
        let read = far.read(&mut buffer).await?;
        if read == 0 {
            break;
        }
        let sent = tokio::time::timeout(STALL_TIMEOUT, archive.write_all(&buffer[..read])).await;
        sent.map_err(|_| {
            io::Error::other("export aborted: the client read nothing for a minute; restarting the replica")
        })??;
    }
    drop(far);
    // After an error, the client gets no checksum, and the reason.
    packing.await.map_err(io::Error::other)??;
    drop(hold);
    Ok(Millis::from(begin.elapsed()))
}

/// Replaces a replica's volumes with those in `archive`, once it is fully received. Returns the replica's downtime.
#[tracing::instrument(name = "import_volumes", skip_all, fields(replica = %id))]
async fn import(
    dirs: &DataDir,
    holds: &VolumeHolds,
    id: &ReplicaId,
    archive: DuplexStream,
    (replace, into): (bool, Option<Name>),
) -> Result<Millis, TransferError> {
    let select = |mut own: ReplicaVolumes| {
        own.ids.retain(|key, _| into.as_ref().is_none_or(|into| into == key));
        into.clone().filter(|_| own.ids.is_empty()).map_or(Ok(own), |key| Err(TransferError::NoVolume(id.clone(), key)))
    };
    let own = select(holds.volumes().replicas.get(id).cloned().ok_or_else(|| HoldError::NoVolumes(id.clone()))?)?;
    check_empty(dirs, id, &own, replace)?;
    let staged = StagingDir::create(dirs, id)?;
    let archive = SyncIoBridge::new(archive);
    let to = staged.directory.clone();
    let names: Vec<String> = own.ids.keys().map(ToString::to_string).collect();
    let (only, data) = (into.clone(), dirs.clone());
    let unpacked = spawn_blocking(move || {
        let mut archive = SpaceLimitedReader::new(decompress(archive)?, &to);
        let unpacked = match only.map(|key| to.join(key.as_str())) {
            Some(directory) => {
                fs::create_dir(&directory).map(|()| unpack_directory_exactly(&mut archive, &directory))?
            }
            None => unpack_exactly(&mut archive, &to, Some(&names)),
        };
        unpacked.map_err(|error| match error {
            ExactUnpackError::Read(source) if source.kind() == io::ErrorKind::StorageFull => source.into(),
            error => TransferError::from(error),
        })?;
        // The checksum of a compressed stream follows the archive's padding.
        io::copy(&mut archive.take(1 << 20), &mut io::sink()).map_err(ExactUnpackError::Read)?;
        if fs::read_dir(&to)?.next().is_some() { arrange(&data, &to, &own) } else { Err(TransferError::Empty) }
    });
    unpacked.await.map_err(io::Error::other)??;
    let hold = holds.hold(id, "waiting for its volumes to be replaced").await?;
    let begin = Instant::now();
    let own = select(quiesced_volumes(holds, id)?)?;
    // The replica may have written something meanwhile.
    check_empty(dirs, id, &own, replace)?;
    let directory = staged.directory.clone();
    let store = holds.store().clone();
    spawn_blocking(move || store.import(&directory, &own.ids)).await.map_err(io::Error::other)??;
    drop(hold);
    Ok(Millis::from(begin.elapsed()))
}

/// Gives the `staged` directories of binds their layout, and checks that the replica would see the files of each.
fn arrange(dirs: &DataDir, staged: &Path, own: &ReplicaVolumes) -> Result<(), TransferError> {
    for (key, id) in &own.ids {
        let directory = staged.join(key.as_str());
        if !fs::read_dir(&directory).is_ok_and(|mut files| files.next().is_some()) {
            continue;
        }
        if key.as_str().starts_with(BindUpload::VOLUME_PREFIX) {
            wrap_imported_bind(&directory, &dirs.volume(*id).data())?;
        }
        let parts: Vec<PathBuf> = own.unit.mounts_of(key).map(|(_, part)| part).collect();
        if !parts.is_empty() && parts.iter().all(|part| directory.join(part).symlink_metadata().is_err()) {
            let part = parts[0].strip_prefix(BindUpload::FILES_DIR).unwrap_or(&parts[0]).to_owned();
            return Err(TransferError::Unseen { key: key.clone(), part });
        }
    }
    Ok(())
}

/// Returns the volumes of a replica that was stopped for an export or import.
fn quiesced_volumes(holds: &VolumeHolds, id: &ReplicaId) -> Result<ReplicaVolumes, TransferError> {
    let own = holds.volumes().replicas.get(id).cloned().ok_or_else(|| HoldError::NoVolumes(id.clone()))?;
    for volume in own.ids.values() {
        if lock_holder(&holds.store().dirs().volume(*volume).lock())?.is_some() {
            return Err(TransferError::InUse(id.clone()));
        }
    }
    Ok(own)
}

fn check_empty(dirs: &DataDir, id: &ReplicaId, own: &ReplicaVolumes, replace: bool) -> Result<(), TransferError> {
    let has_files = |volume| fs::read_dir(dirs.volume(volume).data()).is_ok_and(|mut files| files.next().is_some());
    match !replace && own.ids.values().copied().any(has_files) {
        true => Err(TransferError::NotEmpty(id.clone())),
        false => Ok(()),
    }
}

/// A staging directory for incomplete volumes. It is deleted with its contents when dropped.
struct StagingDir {
    dirs: DataDir,
    directory: PathBuf,
}

impl StagingDir {
    fn create(dirs: &DataDir, id: &ReplicaId) -> io::Result<Self> {
        let directory = dirs.incomplete_volumes().join(format!("import-{}", id.file_name()));
        DirBuilder::new().recursive(true).mode(0o700).create(dirs.incomplete_volumes())?;
        match DirBuilder::new().mode(0o700).create(&directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                Err(io::Error::other(format!("another import into {id} is in progress")))
            }
            created => created.map(|()| Self { dirs: dirs.clone(), directory }),
        }
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        match move_to_trash(&self.dirs, Path::new(&self.directory)) {
            Ok(()) => delete_removed(&self.dirs),
            // The import has taken it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(directory = %self.directory.display(), %error, "cannot delete the staging directory; will retry when the agent restarts")
            }
        }
    }
}

async fn read_archive(State(client): State<Arc<TransferState>>) -> Response {
    match take(&client) {
        Some(archive) => Body::from_stream(ReaderStream::with_capacity(archive, BUFFER_SIZE)).into_response(),
        None => StatusCode::GONE.into_response(),
    }
}

/// Forwards the body. EOF is not sent if it is aborted, because a truncated archive could look complete.
async fn write_archive(State(client): State<Arc<TransferState>>, body: Body) -> StatusCode {
    let Some(mut archive) = take(&client) else { return StatusCode::GONE };
    let mut body = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
    match tokio::io::copy(&mut body, &mut archive).await {
        Ok(_) => StatusCode::NO_CONTENT,
        // The reader reports why it stopped.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => StatusCode::GONE,
        // The client is gone. Closing the archive would make a truncated one look complete.
        Err(_) => std::future::pending().await,
    }
}

fn take(client: &TransferState) -> Option<DuplexStream> {
    client.archive.lock().take()
}

async fn message(State(client): State<Arc<TransferState>>) -> String {
    outcome(&client).await.unwrap_or_else(|error| error.to_string())
}

async fn end(State(client): State<Arc<TransferState>>) -> Json<SessionEnd> {
    let code = if outcome(&client).await.is_ok() { 0 } else { 2 };
    Json(SessionEnd { code, replica_exited: false })
}

async fn outcome(client: &TransferState) -> Result<String, Arc<TransferError>> {
    let mut outcome = client.outcome.subscribe();
    let known = outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
    known.unwrap_or_else(|| Err(Arc::new(TransferError::AgentStopped)))
}
