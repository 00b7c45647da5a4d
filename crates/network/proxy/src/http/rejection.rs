//! Error responses that the proxy generates itself.

use std::time::Duration;

use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};

use super::body::Content;
use super::headers::set;

/// Tells the proxy's errors from the application's (RFC 9209).
const PROXY_STATUS: HeaderName = HeaderName::from_static("proxy-status");

/// The reason why a request gets no upstream response. Untrusted clients see the message, so it reveals no cluster internals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Rejection {
    #[error("the request's host, path or body is malformed or ambiguous")]
    Malformed,
    #[error("authentication required")]
    Unauthorized,
    #[error("access denied for this client address")]
    Forbidden,
    #[error("denied: no mesh rule allows this call")]
    Denied,
    #[error("unknown caller: the mesh accepts calls only from replicas that list the service in `uses`")]
    UnknownCaller,
    #[error("no route matches this host and path")]
    NoRoute,
    #[error("request body too large")]
    TooLarge,
    /// Rate limited, with the time until the client may retry.
    #[error("too many requests")]
    RateLimited(Duration),
    #[error("invalid response from upstream")]
    BadResponse,
    #[error("upstream unreachable")]
    Unreachable,
    #[error("upstream timed out")]
    Timeout,
}

impl Rejection {
    /// Returns the error type for [`PROXY_STATUS`].
    const fn error_type(self) -> &'static str {
        match self {
            Self::Malformed | Self::TooLarge | Self::RateLimited(_) => "http_request_error",
            Self::Unauthorized | Self::Forbidden | Self::Denied | Self::UnknownCaller => "http_request_denied",
            Self::NoRoute => "destination_not_found",
            Self::BadResponse => "http_protocol_error",
            Self::Unreachable => "destination_unavailable",
            Self::Timeout => "http_response_timeout",
        }
    }

    pub(super) fn into_response(self) -> Response<Content> {
        let status = match self {
            Self::Malformed => 400,
            Self::Unauthorized => 401,
            Self::Forbidden | Self::Denied | Self::UnknownCaller => 403,
            Self::NoRoute => 404,
            Self::TooLarge => 413,
            Self::RateLimited(_) => 429,
            Self::BadResponse => 502,
            Self::Unreachable => 503,
            Self::Timeout => 504,
        };
        let mut response = page(status, format!("{self}\n"));
        set(response.headers_mut(), PROXY_STATUS, format!("icefield; error={}", self.error_type()));
        match self {
            Self::Unauthorized => {
                set(response.headers_mut(), WWW_AUTHENTICATE, "Basic realm=\"Login\", charset=\"UTF-8\"")
            }
            Self::RateLimited(wait) => set(response.headers_mut(), RETRY_AFTER, wait.as_secs() + 1),
            // RFC 9209. A push tells this response from an application's own 404 by it.
            _ => {}
        }
        response
    }
}

/// Returns a response with `text` as its body, served as HTML if it starts with `<`.
pub(super) fn page(status: u16, text: String) -> Response<Content> {
    let kind =
        if text.trim_start().starts_with('<') { "text/html; charset=utf-8" } else { "text/plain; charset=utf-8" };
    let mut response = Response::new(Content::Fixed(text.into()));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    if status >= 400 {
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    response
}

pub(super) fn redirect(status: u16, url: String) -> Response<Content> {
    let mut response = page(status, String::new());
    set(response.headers_mut(), LOCATION, url);
    response
}

/// Returns a gRPC response with the status `DEADLINE_EXCEEDED`. Clients would read 504 as `UNAVAILABLE`, and retry.
pub(super) fn grpc_deadline_exceeded() -> Response<Content> {
    let mut response = Response::new(Content::Fixed(bytes::Bytes::new()));
    for (name, value) in
        [("content-type", "application/grpc"), ("grpc-status", "4"), ("grpc-message", "upstream timed out")]
    {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
