use std::marker::PhantomData;

use axum::body::Body;
use axum::extract::{FromRequest, Request};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use icefield_api::ErrorCode;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::limits::{BODY_IDLE_TIMEOUT, BODY_TIMEOUT};
use crate::blocking::blocking;
use crate::compute_limit::ComputeLimit;
use crate::error::ApiError;

/// The size in bytes above which a body is parsed on another thread, because that would block other tasks.
const LARGE_BODY_BYTES: usize = 256 << 10;

/// Reads a request's whole body. Whenever more of it arrives, `hold` gets the number of bytes so far, and may reject them.
pub(crate) async fn read(
    body: Body,
    limit: usize,
    mut hold: impl FnMut(usize) -> Result<(), ApiError>,
) -> Result<Bytes, ApiError> {
    let too_large = || ApiError::new(ErrorCode::TooLarge, format!("the request body is larger than {}", size(limit)));
    if usize::try_from(min_size(&body)).map_or(true, |size| size > limit) {
        return Err(too_large());
    }
    let mut chunks = body.into_data_stream();
    let mut whole = BytesMut::new();
    let end = Instant::now() + BODY_TIMEOUT;
    loop {
        let delay = Instant::now() + BODY_IDLE_TIMEOUT;
        let chunk = match tokio::time::timeout_at(delay.min(end), chunks.next()).await {
            Ok(Some(Ok(chunk))) => chunk,
            Ok(Some(Err(error))) => return Err(ApiError::invalid(format!("the request body is truncated: {error}"))),
            Ok(None) => return Ok(whole.freeze()),
            Err(_) if delay < end => {
                return Err(ApiError::invalid(format!(
                    "the request body stalled for {} seconds",
                    BODY_IDLE_TIMEOUT.as_secs()
                )));
            }
            Err(_) => {
                return Err(ApiError::invalid(format!(
                    "timed out after {} seconds reading the request body",
                    BODY_TIMEOUT.as_secs()
                )));
            }
        };
        if whole.len() + chunk.len() > limit {
            return Err(too_large());
        }
        hold(whole.len() + chunk.len())?;
        whole.extend_from_slice(&chunk);
    }
}

/// Returns the lower bound of a body's size hint, in bytes.
fn min_size(body: &Body) -> u64 {
    hyper::body::Body::size_hint(body).lower()
}

fn size(bytes: usize) -> String {
    if bytes >= 1 << 20 { format!("{} MiB", bytes >> 20) } else { format!("{} KiB", bytes >> 10) }
}

/// The body of a request, which is not parsed yet.
pub(crate) struct JsonBody<T> {
    content: Bytes,
    parsed: PhantomData<fn() -> T>,
}

impl<T> JsonBody<T> {
    pub(crate) fn new(content: Bytes) -> Self {
        Self { content, parsed: PhantomData }
    }

    /// Returns the size of the request body, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.content.len()
    }
}

impl<T: DeserializeOwned + Send + 'static> JsonBody<T> {
    /// Parses the body.
    pub(crate) async fn parse(self) -> Result<T, ApiError> {
        json(self.content).await
    }

    /// Parses a body that all nodes may send concurrently. Large bodies need no permit, because they are parsed on other threads.
    pub(crate) async fn parse_throttled(self, compute_limit: &ComputeLimit) -> Result<T, ApiError> {
        let content = self.content;
        if content.len() > LARGE_BODY_BYTES { json(content).await } else { compute_limit.run(|| parse(&content)).await }
    }
}

impl<T, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, app: &S) -> Result<Self, ApiError> {
        let content = Bytes::from_request(request, app).await;
        content.map(Self::new).map_err(|rejection| ApiError::invalid(rejection.body_text()))
    }
}

/// Parses a body as JSON.
pub(crate) async fn json<T: DeserializeOwned + Send + 'static>(body: Bytes) -> Result<T, ApiError> {
    if body.len() > LARGE_BODY_BYTES { blocking(move || parse(&body)).await? } else { parse(&body) }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    // Serde would read an array as a struct's fields in order, and an empty one as all defaults.
    if body.trim_ascii_start().starts_with(b"[") {
        return Err(ApiError::invalid("invalid request body: must not be a JSON array"));
    }
    serde_json::from_slice(body).map_err(|error| {
        let may_be_newer = icefield_api::suggests_newer_release(&error.to_string());
        let hint =
            if may_be_newer { "; if that is from a newer Icefield, run `icefield cluster upgrade` first" } else { "" };
        ApiError::invalid(format!("invalid request body: {error}{hint}"))
    })
}
