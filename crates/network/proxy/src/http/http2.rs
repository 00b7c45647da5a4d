//! An HTTP/2 connection to a replica, which knows how many more streams it can carry.
//!
//! hyper would queue a request beyond the replica's limit until another stream ends, which may be never.

use std::error::Error as _;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;

use super::body::RequestBody;
use super::connection::{MAX_HEAD_BYTES, MAX_SHARED_RESETS};
use super::pool::{SendError, take_copy};
use super::rewind::RewindableBody;
use super::upload_stall::{Uploads, WatchedBody};

pub(super) struct Http2Connection(Arc<Shared>);

struct Shared {
    /// `None` once the connection has ended, or a request has met the replica's GOAWAY.
    ///
    /// There must be no clone. A request that is queued on one thread while the connection ends on another stays in hyper's channel, and
    /// fails only when the last sender is dropped.
    sender: Mutex<Option<SendRequest<WatchedBody>>>,
    open: AtomicUsize,
    /// The replica's `SETTINGS_MAX_CONCURRENT_STREAMS`.
    limit: AtomicUsize,
    uploads: Arc<Uploads>,
}

impl Shared {
    /// Lets no more requests in. Those that were sent go on.
    fn close(&self) {
        let sender = self.sender.lock().take();
        drop(sender);
    }
}

/// The right to one stream, until it is dropped.
pub(super) struct StreamPermit(Arc<Shared>);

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
        let (sender, mut connection) = builder.handshake::<_, WatchedBody>(TokioIo::new(stream)).await.ok()?;
        while connection.current_max_send_streams() == 0 {
            tokio::select! {
                _ = &mut connection => return None,
                () = has_run.notified() => {}
            }
        }
        let shared = Arc::new(Shared {
            sender: Mutex::new(Some(sender)),
            open: AtomicUsize::new(0),
            limit: AtomicUsize::new(connection.current_max_send_streams()),
            uploads: Arc::default(),
        });
        // The connection closes when its sender is dropped, so its own task must not keep that.
        let weak = Arc::downgrade(&shared);
        tokio::spawn(async move {
            // Errors reach the callers through their responses.
            let _ = poll_fn(|context| {
                if let Some(shared) = weak.upgrade() {
                    shared.limit.store(connection.current_max_send_streams(), Relaxed);
                }
                Pin::new(&mut connection).poll(context)
            })
            .await;
            drop(connection);
            if let Some(shared) = weak.upgrade() {
                shared.close();
            }
        });
        Some(Self(shared))
    }

    /// Reserves a stream; `None` if the connection is full, stalled or closed.
    pub(super) fn reserve(&mut self) -> Option<StreamPermit> {
        let shared = &self.0;
        if self.is_closed() || shared.open.load(Relaxed) >= shared.limit.load(Relaxed) || shared.uploads.are_stalled() {
            return None;
        }
        shared.open.fetch_add(1, Relaxed);
        Some(StreamPermit(Arc::clone(shared)))
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.sender.lock().as_ref().is_none_or(SendRequest::is_closed)
    }
}

impl StreamPermit {
    /// Sends a request. If the replica guarantees that it has not processed it (RFC 9113, 8.7), and the body can be rewound, the error is
    /// [`SendError::Refused`].
    pub(super) async fn send(&mut self, request: &mut Request<RequestBody>) -> Result<Response<Incoming>, SendError> {
        // hyper also reports a GOAWAY that arrives just after it has queued the head, which here is the whole request.
        let head_has_effects = request.body().is_end_stream() && !request.method().is_idempotent();
        let (body, response) = {
            let mut sender = self.0.sender.lock();
            let sender = sender.as_mut().ok_or(SendError::Refused)?;
            let body = RewindableBody::wrap(request.body_mut());
            (body, sender.try_send_request(take_copy(request).map(|body| self.0.uploads.watch(body))))
        };
        let error = match response.await {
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
                self.0.close();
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
        self.0.open.fetch_sub(1, Relaxed);
    }
}
