use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use icefield_api::{ErrorBody, ErrorCode, PastGeneration, VolumeSize};
use icefield_archive::size_of;
use icefield_plan::VolumeFolder;
use icefield_spec::Bytes;
use rustix::fs::statvfs;

use super::log_route::logs;
use crate::SystemConfig;
use crate::activation::closure;
use crate::data::Home;
use crate::generation::past;
use crate::volumes::{MEASURING, removal};

/// Returns the routes of the agent's own API.
pub(crate) fn router(home: Home, system: Option<SystemConfig>) -> Router {
    let source = Arc::new((home.generations(), system));
    Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/v1/reach", get(try_handshake))
        .route("/v1/replicas/{service}/{index}/logs", get(logs))
        .route("/v1/volume-folders/{folder}", get(volume_size).delete(remove_folder))
        .route(
            "/v1/generations/{number}",
            get(async move |Path(number): Path<String>| generation(source, number).await),
        )
        .fallback(async || {
            error_response(
                ErrorCode::NotFound,
                "an agent serves /healthz, /v1/replicas/SERVICE/INDEX/logs, /v1/volume-folders/NAME and /v1/generations/NUMBER",
            )
        })
        .method_not_allowed_fallback(async || error_response(ErrorCode::MethodNotAllowed, "only GET, and DELETE for volumes"))
        .with_state(home)
}

/// The query of a request for a handshake.
#[derive(serde::Deserialize)]
struct Handshake {
    /// The host and the port.
    address: String,
    /// The timeout in milliseconds.
    wait: u64,
}

/// Tries a TCP handshake with another node, which its watcher has reported.
async fn try_handshake(
    axum::extract::Query(handshake): axum::extract::Query<Handshake>,
) -> axum::Json<icefield_api::Reach> {
    axum::Json(
        icefield_client::reach(&handshake.address, std::time::Duration::from_millis(handshake.wait.min(2_000))).await,
    )
}

/// Returns one of the last generations, with the store paths of its system.
async fn generation(source: Arc<(PathBuf, Option<SystemConfig>)>, number: String) -> Response {
    let (folder, system) = &*source;
    let Ok(number) = number.parse() else {
        return error_response(ErrorCode::Invalid, "a generation is named like /v1/generations/41");
    };
    let generation = match past::find(folder, number) {
        Ok(Some(generation)) => generation,
        Ok(None) => {
            let found: Vec<String> = past::numbers(folder).iter().map(ToString::to_string).collect();
            let message = format!("this node has kept no generation {number}; those that it has: {}", found.join(", "));
            return error_response(ErrorCode::NotFound, message);
        }
        Err(error) => return error_response(ErrorCode::Internal, error.to_string()),
    };
    let closure = match (system, &generation.plan.nixos) {
        (Some(system), Some(planned)) => closure(system, &planned.path).await,
        _ => None,
    };
    Json(PastGeneration { schema: icefield_api::SCHEMA, generation, closure }).into_response()
}

/// Removes the volumes in a folder that is named.
async fn remove_folder(State(home): State<Home>, Path(folder): Path<VolumeFolder>) -> Response {
    let folder = home.volume_folder(&folder);
    let remove = move || removal::remove(&home, folder);
    match tokio::task::spawn_blocking(remove).await {
        Ok(Ok(())) => StatusCode::NO_CONTENT.into_response(),
        Ok(Err(error)) => error_response(ErrorCode::Conflict, error.to_string()),
        Err(error) => error_response(ErrorCode::Internal, error.to_string()),
    }
}

/// Returns the size of the volumes in a folder, which is 0 if there are none, and the free space on the disk.
async fn volume_size(State(home): State<Home>, Path(folder): Path<VolumeFolder>) -> Response {
    let measure = move || {
        let disk = statvfs(home.root())?;
        let volumes = home.volumes();
        let folder = folder.as_str();
        let size = if volumes.join(folder).exists() { size_of(&volumes, &[folder], MEASURING)? } else { 0 };
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        Ok::<_, std::io::Error>(VolumeSize { size: Bytes::new(size), free: Bytes::new(free) })
    };
    match tokio::task::spawn_blocking(measure).await.map_err(std::io::Error::other).flatten() {
        Ok(size) => Json(size).into_response(),
        Err(error) => error_response(ErrorCode::Internal, format!("the volumes cannot be measured: {error}")),
    }
}

pub(crate) fn error_response(code: ErrorCode, message: impl Into<String>) -> Response {
    let status = StatusCode::from_u16(code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, Json(ErrorBody::new(code, message))).into_response()
}
