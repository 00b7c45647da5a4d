//! Full-duplex requests: replica sessions, heartbeat streams and uploads of backups.

use std::io;
use std::sync::Arc;

use axum::body::{Body, BodyDataStream};
use axum::extract::Request;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Version};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::MapErr;
use icefield_api::ErrorCode;
use icefield_raft::Leader;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt};
use tokio_util::io::StreamReader;

use super::forward::{self, ForwardError};
use crate::error::{ApiError, is_retryable};
use crate::http::app::App;
use crate::http::auth::guard::guard;
use crate::http::fairness::admission::BodyBudget;
use crate::http::fairness::requester::Requester;
use crate::http::handler::Route;
use crate::http::headers::FORWARDED_HEADER;
use crate::http::limits::BODY_IDLE_TIMEOUT;

/// Routes a streaming request to the leader, or handles it locally if the operation is local or relayed. It is never retried.
pub(crate) async fn dispatch(app: &Arc<App>, route: &Route, request: Request, requester: &Arc<Requester>) -> Response {
    let is_http1 = request.version() < Version::HTTP_2;
    let mut response = admit_and_respond(app, route, request, requester).await;
    // The response can end before the request's body does, and then HTTP/1 has to close the connection. A client that is not told so
    // may send its next request on it.
    if is_http1 {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

async fn admit_and_respond(app: &Arc<App>, route: &Route, request: Request, requester: &Arc<Requester>) -> Response {
    let operation = route.operation;
    let admitted = requester.claim_slot(request.extensions()).and_then(|()| {
        app.admission.check(operation.kind, requester)?;
        app.admission.admit(operation.kind, app.admission.body(BodyBudget::Known, requester))
    });
    let admitted = match admitted {
        Ok(admitted) => admitted,
        Err(failure) => return failure.into_response(),
    };
    let response = if operation.is_local {
        Ok(guard(app, route, request).await)
    } else if operation.is_relayed {
        local_response(app, route, request).await
    } else {
        leader_response(app, route, request).await
    };
    app.admission.charge_until_sent(admitted, operation.kind, response.unwrap_or_else(IntoResponse::into_response))
}

/// Returns this server's response, unless that would need the leader's. Only the leader can reject a sender, for example.
async fn local_response(app: &Arc<App>, route: &Route, request: Request) -> Result<Response, ApiError> {
    let response = guard(app, route, request).await;
    if !is_retryable(response.headers()) {
        return Ok(response);
    }
    Err(ApiError::new(
        ErrorCode::Unavailable,
        "cannot open the heartbeat stream; send a single heartbeat to get the reason",
    ))
}

async fn leader_response(app: &Arc<App>, route: &Route, request: Request) -> Result<Response, ApiError> {
    let mut leader = app.group.leader();
    let known = leader.wait_for(|leader| *leader != Leader::Unknown);
    let leader = match tokio::time::timeout(app.timings.leader_timeout, known).await {
        Ok(Ok(leader)) => leader.clone(),
        Ok(Err(_)) | Err(_) => Leader::Unknown,
    };
    match leader {
        Leader::Me(_) => Ok(guard(app, route, request).await),
        _ if request.headers().contains_key(FORWARDED_HEADER) => Err(ApiError::not_leader()),
        Leader::Unknown => Err(ApiError::leaderless(&app.peer_reports.unreachable())),
        Leader::Other(member) => {
            let (parts, body) = request.into_parts();
            let body = reqwest::Body::wrap_stream(body.into_data_stream());
            let response = forward::forward(app, &member, route.operation, &parts, body).await;
            response.map_err(|(ForwardError::NotSent | ForwardError::Lost)| ApiError::not_leader())
        }
    }
}

type Chunks = MapErr<BodyDataStream, fn(axum::Error) -> io::Error>;

/// The body of a request, read line by line.
pub(crate) struct RequestLines(StreamReader<Chunks, Bytes>);

impl RequestLines {
    pub(crate) fn new(body: Body) -> Self {
        Self(StreamReader::new(body.into_data_stream().map_err(io::Error::other as _)))
    }

    /// Reads a line, including its newline.
    ///
    /// # Errors
    /// The line has more than `longest` bytes, or is not complete within [`BODY_IDLE_TIMEOUT`].
    pub(crate) async fn next(&mut self, longest: usize) -> Result<Vec<u8>, ApiError> {
        let mut line = Vec::new();
        let mut start = (&mut self.0).take(longest as u64);
        match tokio::time::timeout(BODY_IDLE_TIMEOUT, start.read_until(b'\n', &mut line)).await {
            Ok(Ok(_)) if line.ends_with(b"\n") => Ok(line),
            _ => Err(ApiError::invalid(format!(
                "the body must begin with a line of JSON of at most {} KiB",
                longest >> 10
            ))),
        }
    }

    /// Returns the bytes after the last line that was read.
    pub(crate) fn into_rest(self) -> impl AsyncRead {
        self.0
    }
}
