//! An HTTP/1.1 connection to a replica: hyper's client, with stricter rules for reuse.
//!
//! All clients share these connections, so bytes left over from one exchange would corrupt another client's. hyper closes a connection
//! after an incomplete message, `Connection: close` or unsolicited bytes. [`allows_reuse`] adds the cases in which a sloppy replica
//! may be out of step although the messages look complete.

use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use hyper::body::{Body as _, Incoming, SizeHint};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HeaderName, HeaderValue, TRANSFER_ENCODING, WWW_AUTHENTICATE,
};
use hyper::{HeaderMap, Method, Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

use super::body::{Polled, RequestBody};
use super::connection::{MAX_HEAD_BYTES, MAX_SERVICE_HEADERS};
use super::headers::{has_connection_auth, has_unknown_coding, tokens};
use super::pool::{SendError, take_copy};
use crate::read_to_end::ReadToEnd;

/// The time that hyper gets to flush and shut down an abandoned connection. It would wait forever for a replica that does not read.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

static KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// A connection, and the body of its current response.
pub(super) struct Http1Connection {
    sender: SendRequest<RequestBody>,
    response: ResponseState,
    is_reusable: bool,
    /// The idle timeout that the replica has announced.
    keep_alive: Option<Duration>,
    /// Starts the [`SHUTDOWN_TIMEOUT`].
    abandon: Option<oneshot::Sender<()>>,
}

enum ResponseState {
    /// The response has not arrived, was rejected, or was discarded before its end.
    Missing,
    Streaming(Incoming),
    Complete,
}

impl Http1Connection {
    /// Spawns the task that drives a connection over `stream`.
    pub(super) async fn new(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> hyper::Result<Self> {
        let stream = TokioIo::new(ReadToEnd::new(stream));
        let mut builder = Builder::new();
        builder.max_buf_size(MAX_HEAD_BYTES).max_headers(MAX_SERVICE_HEADERS);
        builder.preserve_header_case(true).title_case_headers(true).allow_obsolete_multiline_headers_in_responses(true);
        let (sender, connection) = builder.handshake(stream).await?;
        let (abandon, abandoned) = oneshot::channel();
        tokio::spawn(async move {
            // Errors reach the caller through the response or its body.
            let mut connection = pin!(connection.with_upgrades());
            tokio::select! {
                _ = &mut connection => {}
                Ok(()) = abandoned => drop(tokio::time::timeout(SHUTDOWN_TIMEOUT, connection).await),
            }
        });
        Ok(Self {
            sender,
            response: ResponseState::Missing,
            is_reusable: false,
            keep_alive: None,
            abandon: Some(abandon),
        })
    }

    /// Sends a request, taking its body, and returns the head of the response. [`Self::poll_frame`] returns the rest.
    ///
    /// # Errors
    /// [`SendError::NotSent`] if the connection had closed; the request keeps its body. [`SendError::Failed`] if the connection or the
    /// request body failed later, or the response is malformed.
    pub(super) async fn send(&mut self, request: &mut Request<RequestBody>) -> Result<Response<()>, SendError> {
        self.response = ResponseState::Missing;
        self.is_reusable = false;
        let has_body = !request.body().is_end_stream();
        let progress = request.body().progress();

        // A replica that leaves the body unread would run it as a request of its own before the connection is dropped.
        if has_body && !matches!(*request.method(), Method::POST | Method::PUT | Method::PATCH) {
            close_after(request);
        }
        let is_last = request.headers().get(CONNECTION).is_some_and(|value| value == "close");
        let sent = self.sender.try_send_request(take_copy(request)).await;
        let mut response = sent.map_err(|error| SendError::restore_body(request, error))?;

        let is_early = progress.is_some_and(|progress| !progress.is_complete.load(Relaxed));
        // The rest of the request body would be read as the new protocol.
        let is_early_upgrade = is_early && response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if is_early_upgrade || !has_valid_framing(&response) {
            return Err(SendError::Failed);
        }
        self.is_reusable = !is_early && !is_last && allows_reuse(request, has_body, &response);
        self.keep_alive = keep_alive_timeout(response.headers());
        detach_values(response.headers_mut());
        Ok(response.map(|body| self.response = ResponseState::Streaming(body)))
    }

    /// Returns the next frame of the response body.
    pub(super) fn poll_frame(&mut self, context: &mut Context<'_>) -> Polled {
        let ResponseState::Streaming(body) = &mut self.response else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(context)).transpose()?;
        if frame.as_ref().is_none_or(|frame| frame.is_trailers()) {
            self.response = ResponseState::Complete;
        }
        Poll::Ready(frame.map(Ok))
    }

    pub(super) fn is_end_stream(&self) -> bool {
        match &self.response {
            ResponseState::Missing => false,
            ResponseState::Streaming(body) => body.is_end_stream(),
            ResponseState::Complete => true,
        }
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        match &self.response {
            ResponseState::Streaming(body) => body.size_hint(),
            ResponseState::Missing | ResponseState::Complete => SizeHint::with_exact(0),
        }
    }

    /// Discards the rest of the response, which hyper drains if it has arrived. Returns true if the connection may go into the pool.
    pub(super) fn finish(&mut self) -> bool {
        self.response = if self.is_end_stream() { ResponseState::Complete } else { ResponseState::Missing };
        self.is_reusable && !self.is_closed()
    }

    /// True if hyper has finished the previous exchange and waits for a request.
    pub(super) fn is_ready(&self) -> bool {
        self.sender.is_ready()
    }

    /// True if the replica may be about to close the connection. A `POST` that crossed its FIN could not be retried.
    pub(super) fn is_expiring(&self, idle_since: Instant) -> bool {
        self.keep_alive.is_some_and(|timeout| idle_since.elapsed() >= timeout / 4 * 3)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

impl Drop for Http1Connection {
    fn drop(&mut self) {
        // After a complete response, the replica may still want the rest of the request body.
        if !self.is_end_stream()
            && let Some(abandon) = self.abandon.take()
        {
            // The connection may have closed already.
            let _ = abandon.send(());
        }
    }
}

/// Tells the replica to read no further request from the connection.
pub(super) fn close_after(request: &mut Request<RequestBody>) {
    request.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
}

/// True if the connection is safe to reuse for another client once both messages are complete.
fn allows_reuse(request: &Request<RequestBody>, has_body: bool, response: &Response<Incoming>) -> bool {
    // Many servers send a body in response to HEAD. If it arrived late, it would be parsed as the next response.
    if request.method() == Method::HEAD && !is_login_step(request, response) {
        return false;
    }
    // The same goes for a body that is announced although the status forbids one.
    let forbids_body = matches!(response.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    if forbids_body && announces_body(response.headers()) {
        return false;
    }
    // Some leave a body unread if they do not accept it, and then parse it as the start of the next request.
    if has_body && !response.status().is_success() && !is_login_step(request, response) {
        return false;
    }
    response.version() == Version::HTTP_11 && !response.status().is_informational()
}

/// True in the middle of an NTLM or Negotiate login, which must continue on this connection. No other client will get it.
fn is_login_step(request: &Request<RequestBody>, response: &Response<Incoming>) -> bool {
    has_connection_auth(request.headers(), &AUTHORIZATION) && has_connection_auth(response.headers(), &WWW_AUTHENTICATE)
}

fn keep_alive_timeout(headers: &HeaderMap) -> Option<Duration> {
    let seconds = tokens(headers, &KEEP_ALIVE).find_map(|parameter| parameter.strip_prefix(b"timeout="))?;
    parse_length(seconds).map(Duration::from_secs)
}

fn announces_body(headers: &HeaderMap) -> bool {
    headers.contains_key(TRANSFER_ENCODING)
        || tokens(headers, &CONTENT_LENGTH).any(|length| parse_length(length) != Some(0))
}

/// Rejects the framing headers that hyper accepts but a proxy cannot forward.
fn has_valid_framing(response: &Response<Incoming>) -> bool {
    let headers = response.headers();
    if response.status().is_informational() || response.status() == StatusCode::NO_CONTENT {
        return true;
    }
    if headers.contains_key(TRANSFER_ENCODING) {
        // The header is removed, but hyper decodes only one layer of `chunked`.
        return !has_unknown_coding(headers) && tokens(headers, &TRANSFER_ENCODING).count() == 1;
    }
    // hyper ignores the length in a 304 or a response to HEAD, but the client gets to see it.
    let mut lengths = tokens(headers, &CONTENT_LENGTH).map(parse_length);
    lengths.next().is_none_or(|first| first.is_some() && lengths.all(|other| other == first))
}

fn parse_length(digits: &[u8]) -> Option<u64> {
    if digits.starts_with(b"+") {
        return None;
    }
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Copies header values out of hyper's read buffer. Each entry in an HTTP/2 client's HPACK table could otherwise pin a whole buffer.
fn detach_values(headers: &mut HeaderMap) {
    for value in headers.values_mut() {
        if let Ok(copy) = HeaderValue::from_bytes(value.as_bytes()) {
            *value = copy;
        }
    }
}
