use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Extensions, HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use icefield_api::ErrorCode;
use icefield_listen::ConnectionSlot;
use icefield_raft::{GROUP_HEADER, Leader, Rpc, RpcError, TO_HEADER};

use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::guard::is_raft_peer;
use crate::http::body;
use crate::http::limits::PEER_BODY;

/// Handles a Raft RPC from another server.
pub(crate) async fn handle_rpc(
    rpc: Rpc,
    State(app): State<Arc<App>>,
    extensions: Extensions,
    headers: HeaderMap,
    body: Body,
) -> Response {
    if !is_raft_peer(&app, &extensions).await {
        let message = "this endpoint requires the client certificate of a cluster server";
        return ApiError::new(ErrorCode::Forbidden, message).into_response();
    }
    // Without TLS, only such a message shows that the client is a server.
    if let Some(slot) = extensions.get::<Arc<ConnectionSlot>>() {
        // This cannot fail, because servers always get a slot.
        let _ = slot.authenticate(None);
    }
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    // This is checked before the body takes up memory.
    if !app.group.is_addressed_here(header(GROUP_HEADER), header(TO_HEADER)) {
        return rejection(&RpcError::Misdirected);
    }
    let body = match body::read(body, PEER_BODY, |_| Ok(())).await {
        Ok(body) => body,
        Err(failure) => return failure.into_response(),
    };
    match app.group.handle_rpc(rpc, header(GROUP_HEADER), header(TO_HEADER), body).await {
        Ok(answer) => {
            if rpc == Rpc::Append && matches!(*app.group.leader().borrow(), Leader::Other(_)) {
                app.last_leader_contact.store(app.clock.now().millis(), Ordering::Relaxed);
            }
            answer.into_response()
        }
        Err(error) => rejection(&error),
    }
}

fn rejection(error: &RpcError) -> Response {
    let status = match error {
        RpcError::Misdirected => StatusCode::MISDIRECTED_REQUEST,
        RpcError::Malformed(_) => StatusCode::BAD_REQUEST,
        RpcError::Full(_) => StatusCode::INSUFFICIENT_STORAGE,
        RpcError::Stopped(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, error.to_string()).into_response()
}
