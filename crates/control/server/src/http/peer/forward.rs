use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use hyper::body::Body as _;
use icefield_api::{Operation, ServerStatus};
use icefield_raft::Member;

use crate::context::Streaming;
use crate::error::retry_marker;
use crate::http::app::App;
use crate::http::auth::guard::sender_header;
use crate::http::headers::{FORWARDED_HEADER, KEY, ORIGINAL_SENDER_HEADER, TRACE, TRACES_OF_REPLICAS};
use crate::http::limits::MAX_BUFFERED_RESPONSE;
use crate::http::watch::forward_timeout;

/// The header with the leader's URL in a forwarded response. A client that sends its next request there saves the detour.
const LEADER_HEADER: HeaderName = HeaderName::from_static(ServerStatus::LEADER_HEADER);

/// The reason why another server did not respond to a forwarded request.
#[derive(Debug)]
pub(crate) enum ForwardError {
    /// The other server could not be reached, and has not seen the request.
    NotSent,
    /// The other server may have seen the request and executed it.
    Lost,
}

/// Forwards a request to another server. The body of the response is forwarded while it arrives.
pub(crate) async fn forward(
    app: &App,
    to: &Member,
    operation: &Operation,
    parts: &Parts,
    body: impl Into<reqwest::Body>,
) -> Result<Response, ForwardError> {
    let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let mut request = app.http.client().request(parts.method.clone(), format!("{}{path}", to.api));
    for name in [CONTENT_TYPE, AUTHORIZATION, KEY, TRACE] {
        if let Some(value) = parts.headers.get(&name) {
            request = request.header(name, value);
        }
    }
    if let Some(peer) = sender_header(parts) {
        request = request.header(ORIGINAL_SENDER_HEADER, peer);
    }
    let request = request.header(FORWARDED_HEADER, "1").body(body);
    let upstream_response = match tokio::time::timeout(forward_timeout(operation, &parts.uri), request.send()).await {
        Ok(Ok(upstream_response)) => upstream_response,
        Ok(Err(error)) if error.is_connect() => return Err(ForwardError::NotSent),
        Ok(Err(_)) | Err(_) => return Err(ForwardError::Lost),
    };
    let mut response = buffer_if_short(relay(upstream_response)).await?;
    if let Ok(leader) = HeaderValue::from_str(&to.api) {
        response.headers_mut().insert(LEADER_HEADER, leader);
    }
    Ok(response)
}

/// Reads a short response to its end, so that a slow client does not occupy a connection to the other server.
async fn buffer_if_short(response: Response) -> Result<Response, ForwardError> {
    /// The timeout for buffering the body of a short forwarded response.
    const BODY_TIMEOUT: Duration = Duration::from_secs(10);
    if response.body().size_hint().exact().is_none_or(|size| size > MAX_BUFFERED_RESPONSE) {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    match tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, MAX_BUFFERED_RESPONSE as usize)).await {
        Ok(Ok(body)) => {
            head.extensions.remove::<Streaming>();
            Ok(Response::from_parts(head, Body::from(body)))
        }
        Ok(Err(_)) | Err(_) => Err(ForwardError::Lost),
    }
}

/// Converts another server's response into this server's own.
fn relay(upstream_response: reqwest::Response) -> Response {
    let status = upstream_response.status();
    let header = |name| upstream_response.headers().get(name).cloned();
    let kind = header(CONTENT_TYPE).unwrap_or(HeaderValue::from_static("application/octet-stream"));
    let others = [RETRY_AFTER, X_CONTENT_TYPE_OPTIONS, CACHE_CONTROL, TRACES_OF_REPLICAS]
        .map(|name| (header(name.clone()), name));
    let marked = upstream_response.headers().clone();
    // The body keeps its exact length, which decides how it is forwarded and what its requester is charged.
    let mut response = Response::new(Body::new(reqwest::Body::from(upstream_response)));
    response.extensions_mut().insert(Streaming);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, kind);
    retry_marker(&marked, response.headers_mut());
    for (value, name) in others {
        if let Some(value) = value {
            response.headers_mut().insert(name, value);
        }
    }
    response
}
