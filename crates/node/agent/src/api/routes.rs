use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use icefield_api::{ErrorBody, ErrorCode, PastGeneration};
use icefield_runtime::data::DataDir;

use super::log_route::logs;
use crate::SystemConfig;
use crate::activation::closure;
use crate::generation::history;

/// Returns the routes of the agent's own API.
pub(crate) fn router(dirs: DataDir, system: Option<SystemConfig>) -> Router {
    let source = Arc::new((dirs.generations(), system));
    Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/v1/reach", get(probe_tcp))
        .route("/v1/replicas/{service}/{index}/logs", get(logs))
        .route(
            "/v1/generations/{number}",
            get(async move |Path(number): Path<String>| generation(source, number).await),
        )
        .fallback(async || {
            error_response(
                ErrorCode::NotFound,
                "not found: an agent serves /healthz, /v1/replicas/SERVICE/INDEX/logs, /v1/volumes/ID and /v1/generations/NUMBER",
            )
        })
        .method_not_allowed_fallback(async || {
            error_response(ErrorCode::MethodNotAllowed, "method not allowed: use GET, or DELETE for volumes")
        })
        .with_state(dirs)
}

/// The query parameters of a TCP probe request.
#[derive(serde::Deserialize)]
struct TcpProbeQuery {
    /// The host and the port.
    address: String,
    /// The timeout in milliseconds.
    wait: u64,
}

/// Probes a node with a TCP handshake, after its watcher has reported it as unreachable.
async fn probe_tcp(
    axum::extract::Query(handshake): axum::extract::Query<TcpProbeQuery>,
) -> axum::Json<icefield_api::Reach> {
    axum::Json(
        icefield_client::reach(&handshake.address, std::time::Duration::from_millis(handshake.wait.min(2_000))).await,
    )
}

/// Returns one of the last generations, with the store paths of its system.
async fn generation(source: Arc<(PathBuf, Option<SystemConfig>)>, number: String) -> Response {
    let (directory, system) = &*source;
    let Ok(number) = number.parse() else {
        return error_response(ErrorCode::Invalid, "invalid generation: expected a path like /v1/generations/41");
    };
    let generation = match history::find(directory, number) {
        Ok(Some(generation)) => generation,
        Ok(None) => {
            let found: Vec<String> = history::numbers(directory).iter().map(ToString::to_string).collect();
            let message = format!("generation {number} not found on this node; available: {}", found.join(", "));
            return error_response(ErrorCode::NotFound, message);
        }
        Err(error) => return error_response(ErrorCode::Internal, error.to_string()),
    };
    let closure = match (system, &generation.config.nixos) {
        (Some(system), Some(planned)) => closure(system, &planned.path).await,
        _ => None,
    };
    Json(PastGeneration { schema: icefield_api::SCHEMA, generation, closure }).into_response()
}

pub(crate) fn error_response(code: ErrorCode, message: impl Into<String>) -> Response {
    let status = StatusCode::from_u16(code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, Json(ErrorBody::new(code, message))).into_response()
}
