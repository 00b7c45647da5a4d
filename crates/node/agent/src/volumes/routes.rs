//! The agent's API for volumes: servers measure and delete them, and other nodes copy those that move to them.

use std::io;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse as _, Json, Response};
use axum::routing::get;
use axum::{Extension, Router};
use icefield_api::{ErrorCode, VolumeSize};
use icefield_fs::DiskSpace;
use icefield_fs::untrusted::disk_usage;
use icefield_plan::{Epoch, VolumeId};
use icefield_spec::{Bytes, Name};
use tokio::task::spawn_blocking;
use tokio_util::io::{ReaderStream, SyncIoBridge};

use super::send::send_volume;
use super::{MEASURE_TIMEOUT, VolumeHolds, removal};
use crate::api::error_response;

/// The header with the size of a volume, in bytes.
pub(super) const SIZE_HEADER: HeaderName = HeaderName::from_static("icefield-size");

/// The size of the send buffer, in bytes.
const BUFFER_SIZE: usize = 256 << 10;

/// The node that sends a request; `None` in a cluster without certificates.
#[derive(Debug, Clone)]
pub(crate) struct RequestingNode(pub(crate) Option<Name>);

/// Returns the routes for servers.
pub(crate) fn server_routes(holds: VolumeHolds) -> Router {
    Router::new().route("/v1/volumes/{id}", get(measure).delete(remove)).with_state(holds)
}

/// Returns the route for other nodes.
pub(crate) fn peer_routes(holds: VolumeHolds) -> Router {
    Router::new().route("/v1/moving-volumes/{id}/{epoch}", get(send)).with_state(holds)
}

/// Returns the size of a volume, which is 0 if this node has no copy, and the free space for volumes.
async fn measure(State(holds): State<VolumeHolds>, Path(id): Path<VolumeId>) -> Response {
    let measure = move || {
        let dirs = holds.store().dirs();
        let disk = DiskSpace::of(dirs.volumes()).or_else(|_| DiskSpace::of(dirs.root()))?;
        let size = disk_usage(&dirs.volume(id).data(), MEASURE_TIMEOUT)?;
        Ok::<_, io::Error>(VolumeSize { size: Bytes::new(size), free: Bytes::new(disk.free) })
    };
    match spawn_blocking(measure).await.map_err(io::Error::other).flatten() {
        Ok(size) => Json(size).into_response(),
        Err(error) => error_response(ErrorCode::Internal, format!("cannot measure {id}: {error}")),
    }
}

async fn remove(State(holds): State<VolumeHolds>, Path(id): Path<VolumeId>) -> Response {
    let dirs = holds.store().dirs().clone();
    let removed = spawn_blocking(move || removal::remove(&dirs, id)).await;
    holds.notify();
    match removed {
        Ok(Ok(())) => StatusCode::NO_CONTENT.into_response(),
        Ok(Err(error)) => error_response(ErrorCode::Conflict, error.to_string()),
        Err(error) => error_response(ErrorCode::Internal, error.to_string()),
    }
}

async fn send(
    State(holds): State<VolumeHolds>,
    Extension(RequestingNode(node)): Extension<RequestingNode>,
    Path((id, epoch)): Path<(VolumeId, Epoch)>,
) -> Response {
    let sent = holds.volumes().sends.get(&id).cloned();
    let Some(sent) = sent.filter(|sent| sent.send.epoch == epoch && node.is_none_or(|node| node == sent.send.to))
    else {
        return error_response(ErrorCode::NotFound, "no such volume is being moved to the requesting node");
    };
    let data = holds.store().dirs().volume(id).data();
    let measured = spawn_blocking(move || disk_usage(&data, MEASURE_TIMEOUT));
    match measured.await.map_err(io::Error::other).flatten() {
        Ok(size) => {
            tracing::info!(volume = %id, to = %sent.send.to, size, "copying a volume to another node");
            ([(SIZE_HEADER, size.to_string())], stream(holds, id, epoch)).into_response()
        }
        Err(error) => {
            tracing::warn!(volume = %id, %error, "cannot send a volume");
            error_response(ErrorCode::Internal, format!("cannot send {id}: {error}"))
        }
    }
}

/// Streams an incremental copy of a volume. The stream is cut short if a file cannot be read, or the move is aborted.
fn stream(holds: VolumeHolds, id: VolumeId, epoch: Epoch) -> Body {
    let (near, far) = tokio::io::duplex(BUFFER_SIZE);
    let near = SyncIoBridge::new(near);
    spawn_blocking(move || {
        if let Err(error) = send_volume(&holds, id, epoch, near) {
            tracing::warn!(volume = %id, %error, "cannot copy a volume to another node");
        }
    });
    Body::from_stream(ReaderStream::with_capacity(far, BUFFER_SIZE))
}
