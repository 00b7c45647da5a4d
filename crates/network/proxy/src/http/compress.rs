//! Gzip response compression.

use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::{Body as _, Frame};
use hyper::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderValue,
    VARY,
};
use hyper::{HeaderMap, Response, StatusCode};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::body::{Content, Polled};
use super::headers::{has_token, set, tokens};

/// The size below which compressing saves no packet, in bytes.
const MIN_SIZE: u64 = 1_024;
/// Limits concurrent compression. Each encoder takes about 300 KiB; further responses are sent uncompressed.
static ENCODERS: Semaphore = Semaphore::const_new(128);

/// A body that is compressed as it streams.
pub(super) struct Gzip {
    plain: Content,
    /// The encoder; `None` after the end.
    encoder: Option<GzEncoder<Vec<u8>>>,
    _permit: SemaphorePermit<'static>,
}

/// True if the headers of a request accept gzip.
pub(super) fn accepts_gzip(headers: &HeaderMap) -> bool {
    tokens(headers, &ACCEPT_ENCODING).filter_map(|entry| str::from_utf8(entry).ok()).any(|entry| {
        let (coding, weight) = entry.split_once(';').unwrap_or((entry, ""));
        let is_refused = weight.trim().strip_prefix("q=").is_some_and(|weight| weight.parse() == Ok(0.0));
        coding.trim().eq_ignore_ascii_case("gzip") && !is_refused
    })
}

/// Compresses a response if it is text, is large enough, and the client `accepts` gzip.
pub(super) fn compress(mut response: Response<Content>, accepts: bool) -> Response<Content> {
    let headers = response.headers();
    let kind =
        headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()?.split(';').next()).unwrap_or_default().trim();
    let is_text = kind.starts_with("text/") && kind != "text/event-stream"
        || ["json", "javascript", "xml", "wasm"].iter().any(|end| kind.ends_with(end)) && !kind.contains("grpc");
    let is_untouchable = headers.contains_key(CONTENT_ENCODING) || has_token(headers, &CACHE_CONTROL, "no-transform");
    if response.status() != StatusCode::OK || !is_text || is_untouchable {
        return response;
    }
    response.headers_mut().append(VARY, HeaderValue::from_static("accept-encoding"));
    let is_worth_it = accepts && response.body().size_hint().exact().is_none_or(|length| length >= MIN_SIZE);
    let Some(Ok(permit)) = is_worth_it.then(|| ENCODERS.try_acquire()) else { return response };
    let headers = response.headers_mut();
    headers.remove(CONTENT_LENGTH);
    headers.remove(ACCEPT_RANGES);
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    // A strong ETag promises identical bytes.
    if let Some(weak) =
        headers.get(ETAG).filter(|tag| tag.as_bytes().starts_with(b"\"")).map(|tag| [b"W/", tag.as_bytes()].concat())
    {
        set(headers, ETAG, weak);
    }
    let encoder = Some(GzEncoder::new(Vec::new(), Compression::new(4)));
    response.map(|plain| Content::Compressed(Box::new(Gzip { plain, encoder, _permit: permit })))
}

impl Gzip {
    pub(super) fn poll_frame(&mut self, context: &mut Context<'_>) -> Polled {
        let Some(encoder) = &mut self.encoder else { return Poll::Ready(None) };
        let chunk = match ready!(Pin::new(&mut self.plain).poll_frame(context)).transpose()?.map(Frame::into_data) {
            // Each chunk is flushed, because the next one may take long.
            Some(Ok(data)) => {
                encoder.write_all(&data).and_then(|()| encoder.flush()).map(|()| std::mem::take(encoder.get_mut()))
            }
            Some(Err(_)) | None => self.encoder.take().map_or(Ok(Vec::new()), GzEncoder::finish),
        };
        Poll::Ready(Some(Ok(Frame::data(chunk?.into()))))
    }
}
