use std::io;

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{Response, StatusCode};
use icefield_api::ErrorBody;

use super::Body;

pub(super) type HttpResponse = Response<Body>;

/// An error response: a status and a human-readable message.
#[derive(Debug)]
pub(super) struct Rejection {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl Rejection {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub(super) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// The client's certificate was revoked.
    pub(super) fn removed() -> Self {
        Self::new(StatusCode::FORBIDDEN, "this machine was removed from the cluster")
    }

    /// The concurrency limit for this kind of request is reached.
    pub(super) fn busy() -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "too many concurrent transfers; retry in a second")
    }

    pub(super) fn into_response(self) -> HttpResponse {
        let mut response = text(self.status, format!("{}\n", self.message));
        let headers = response.headers_mut();
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

/// Converts an authorization error.
impl From<ErrorBody> for Rejection {
    fn from(body: ErrorBody) -> Self {
        let status = StatusCode::from_u16(body.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self::new(status, body.message)
    }
}

/// Any error of this server, including corrupt files.
impl From<io::Error> for Rejection {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        let status = match error.kind() {
            StorageFull | QuotaExceeded => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

/// Returns a plain-text response.
pub(super) fn text(status: StatusCode, text: impl Into<Bytes>) -> HttpResponse {
    build_response(status, "text/plain; charset=utf-8", Body::Whole(text.into()))
}

pub(super) fn build_response(status: StatusCode, kind: &'static str, body: Body) -> HttpResponse {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
