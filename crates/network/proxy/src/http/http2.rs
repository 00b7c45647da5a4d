//! An HTTP/2 connection to a replica, which knows how many more streams it can carry.
//!
//! hyper would queue a request beyond the replica's limit until another stream ends, which may be never.

use std::error::Error as _;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;

use super::body::RequestBody;
use super::connection::{MAX_HEAD_BYTES, MAX_SHARED_RESETS};
use super::pool::{SendError, take_copy};
use super::rewind::RewindableBody;

pub(super) struct Http2Connection {
    sender: SendRequest<RequestBody>,
    streams: Arc<StreamCount>,
}

struct StreamCount {
    open: AtomicUsize,
    /// The replica's `SETTINGS_MAX_CONCURRENT_STREAMS`.
    limit: AtomicUsize,
    /// True once a request has met the replica's GOAWAY.
    is_going_away: AtomicBool,
}

/// The right to one stream, until it is dropped.
pub(super) struct StreamPermit {
    sender: SendRequest<RequestBody>,
    streams: Arc<StreamCount>,
}

/// Spawns hyper's tasks, and signals whenever one has run. hyper has no other way to wait for the peer's settings.
#[derive(Clone)]
struct NotifyingExecutor(Arc<Notify>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for NotifyingExecutor {
    fn execute(&self, task: F) {
        let has_run = Arc::clone(&self.0);
        tokio::spawn(async move {
            let mut task = pin!(task);
            poll_fn(|context| {
                let polled = task.as_mut().poll(context);
                has_run.notify_one();
                polled
            })
            .await;
        });
    }
}

impl Http2Connection {
    /// Opens a connection over `stream`, and waits until the replica allows a stream. Returns `None` if the connection ends first.
    pub(super) async fn new<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(stream: S) -> Option<Self> {
        let has_run = Arc::new(Notify::new());
        let mut builder = Builder::new(NotifyingExecutor(Arc::clone(&has_run)));
        // A client that does not read holds only its own stream's window, so the connection's must never be the limit.
        builder.initial_stream_window_size(256 << 10).initial_connection_window_size(i32::MAX.unsigned_abs());
        builder.max_header_list_size(MAX_HEAD_BYTES as u32).initial_max_send_streams(0);
        // A late response to a cancelled stream counts as a protocol error, unless h2 still remembers the stream.
        builder.max_concurrent_reset_streams(MAX_SHARED_RESETS).max_local_error_reset_streams(MAX_SHARED_RESETS);
        let (sender, mut connection) = builder.handshake::<_, RequestBody>(TokioIo::new(stream)).await.ok()?;
        while connection.current_max_send_streams() == 0 {
            tokio::select! {
                _ = &mut connection => return None,
                () = has_run.notified() => {}
            }
        }
        let limit = AtomicUsize::new(connection.current_max_send_streams());
        let streams = Arc::new(StreamCount { open: AtomicUsize::new(0), limit, is_going_away: AtomicBool::new(false) });
        let shared = Arc::clone(&streams);
        tokio::spawn(poll_fn(move |context| {
            shared.limit.store(connection.current_max_send_streams(), Relaxed);
            Pin::new(&mut connection).poll(context)
        }));
        Some(Self { sender, streams })
    }

    /// Reserves a stream; `None` if the connection is full or closed.
    pub(super) fn reserve(&mut self) -> Option<StreamPermit> {
        if self.is_closed() || self.streams.open.load(Relaxed) >= self.streams.limit.load(Relaxed) {
            return None;
        }
        self.streams.open.fetch_add(1, Relaxed);
        Some(StreamPermit { sender: self.sender.clone(), streams: Arc::clone(&self.streams) })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed() || self.streams.is_going_away.load(Relaxed)
    }
}

impl StreamPermit {
    /// Sends a request. If the replica guarantees that it has not processed it (RFC 9113, 8.7), and the body can be rewound, the error is
    /// [`SendError::Refused`].
    pub(super) async fn send(&mut self, request: &mut Request<RequestBody>) -> Result<Response<Incoming>, SendError> {
        // hyper also reports a GOAWAY that arrives just after it has queued the head, which here is the whole request.
        let head_has_effects = request.body().is_end_stream() && !request.method().is_idempotent();
        let body = RewindableBody::wrap(request.body_mut());
        let error = match self.sender.try_send_request(take_copy(request)).await {
            Ok(response) => {
                if let Some(body) = body {
                    body.stop_recording();
                }
                return Ok(response);
            }
            Err(error) => error,
        };
        let is_unprocessed = match error.error().source().and_then(|cause| cause.downcast_ref::<h2::Error>()) {
            Some(cause) if cause.is_remote() && cause.is_go_away() => {
                self.streams.is_going_away.store(true, Relaxed);
                !head_has_effects
            }
            Some(cause) => cause.is_remote() && cause.reason() == Some(h2::Reason::REFUSED_STREAM),
            None => error.message().is_some(),
        };
        if !is_unprocessed {
            return Err(SendError::Failed);
        }
        if let Some(body) = body {
            *request.body_mut() = body.rewind().ok_or(SendError::Failed)?;
        }
        Err(SendError::Refused)
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.streams.open.fetch_sub(1, Relaxed);
    }
}
