//! The connections to one replica.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use hyper::Request;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};

use super::body::Upload;
use super::connection::MAX_HEAD;
use crate::balancer::Load;
use crate::lock;

/// The most idle connections to one replica.
const MAX_IDLE: usize = 1_024;
/// The time for which an idle connection is kept.
const KEEP: Duration = Duration::from_secs(30);

/// The connections to one replica that can take a request.
#[derive(Default)]
pub(crate) struct Pool {
    /// The idle connections for HTTP/1.1, each with the end of its last use. The newest is last.
    http1: Mutex<Vec<(http1::SendRequest<Upload>, Instant)>>,
    /// The one connection for HTTP/2, which all requests share.
    http2: Mutex<Option<http2::SendRequest<Upload>>>,
    /// Held while that is opened.
    opening: tokio::sync::Mutex<()>,
}

/// The use of a replica for one request. Dropping it gives the connection back.
pub(super) struct Lease {
    pub(super) load: Load,
    http1: Option<http1::SendRequest<Upload>>,
}

/// The reason why a replica has not answered.
pub(super) enum SendError {
    /// No byte of the request was sent, so it may go elsewhere.
    NotSent(Box<Request<Upload>>),
    /// The replica may have acted on the request.
    Failed,
}

impl Pool {
    /// Closes the connections that were idle for long.
    pub(crate) fn sweep(&self, now: Instant) {
        lock(&self.http1).retain(|(sender, since)| !sender.is_closed() && now.duration_since(*since) < KEEP);
    }
}

impl Lease {
    pub(super) const fn new(load: Load) -> Self {
        Self { load, http1: None }
    }

    /// Sends a request in the protocol of its version, and returns the head of the answer.
    pub(super) async fn send(&mut self, request: Request<Upload>) -> Result<hyper::Response<Incoming>, SendError> {
        let result = if request.version() == hyper::Version::HTTP_2 {
            let Some(mut sender) = self.http2().await else { return Err(SendError::NotSent(request.into())) };
            sender.try_send_request(request).await
        } else {
            let Some(sender) = self.http1().await else { return Err(SendError::NotSent(request.into())) };
            self.http1.insert(sender).try_send_request(request).await
        };
        result.map_err(|mut error: TrySendError<_>| {
            error.take_message().map_or(SendError::Failed, |request| SendError::NotSent(request.into()))
        })
    }

    async fn http1(&self) -> Option<http1::SendRequest<Upload>> {
        let replica = &self.load.0;
        {
            // A connection that was given back is ready only once both bodies have passed completely.
            let mut idle = lock(&replica.pool.http1);
            if let Some(at) = idle.iter().rposition(|(sender, _)| sender.is_ready()) {
                return Some(idle.remove(at).0);
            }
        }
        let socket = TokioIo::new(replica.connect().await.ok()?);
        let (sender, connection) = http1::Builder::new().max_buf_size(MAX_HEAD).handshake(socket).await.ok()?;
        tokio::spawn(connection.with_upgrades());
        Some(sender)
    }

    async fn http2(&self) -> Option<http2::SendRequest<Upload>> {
        let replica = &self.load.0;
        let open = || lock(&replica.pool.http2).clone().filter(|sender| !sender.is_closed());
        if let Some(sender) = open() {
            return Some(sender);
        }
        let _alone = replica.pool.opening.lock().await;
        if let Some(sender) = open() {
            return Some(sender);
        }
        let socket = TokioIo::new(replica.connect().await.ok()?);
        // A client that does not read holds only its own stream's window, so the connection's must never be the limit.
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(256 << 10).initial_connection_window_size(i32::MAX.unsigned_abs());
        let (sender, connection) = builder.max_header_list_size(MAX_HEAD as u32).handshake(socket).await.ok()?;
        tokio::spawn(connection);
        *lock(&replica.pool.http2) = Some(sender.clone());
        Some(sender)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(sender) = self.http1.take().filter(|sender| !sender.is_closed()) else { return };
        let mut idle = lock(&self.load.0.pool.http1);
        if idle.len() < MAX_IDLE {
            idle.push((sender, Instant::now()));
        }
    }
}
