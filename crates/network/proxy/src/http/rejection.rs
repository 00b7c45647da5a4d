//! Error responses that the proxy generates itself.

use std::time::Duration;

use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};

use super::body::Content;
use super::headers::set;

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
        match self {
            Self::Unauthorized => {
                set(response.headers_mut(), WWW_AUTHENTICATE, "Basic realm=\"Login\", charset=\"UTF-8\"")
            }
            Self::RateLimited(wait) => set(response.headers_mut(), RETRY_AFTER, wait.as_secs() + 1),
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
