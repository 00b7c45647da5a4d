//! The connections to one replica.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::{Method, Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use icefield_spec::ServiceName;
use tokio::io::{AsyncRead, AsyncWrite};

use super::body::Upload;
use super::connection::MAX_HEAD;
use crate::lock;
use crate::mesh::{Identity, NotConnected, open_tunnel};
use crate::read_to_end::ReadToEnd;
use crate::replica::{Load, Replica};

/// The most idle connections to one replica.
const MAX_IDLE: usize = 1_024;
/// The time for which an idle connection is kept.
const KEEP: Duration = Duration::from_secs(30);

/// The age from which a connection takes no more requests. So tunnels get new certificates, and a replaced worker at
/// their other end can end.
const MAX_AGE: Duration = Duration::from_secs(300);

/// A connection to a replica.
struct Opened<Sender> {
    sender: Sender,
    /// The service in whose name it was opened, if it is a tunnel. No other one may use it.
    owner: Option<ServiceName>,
    since: Instant,
}

type Http1 = Opened<http1::SendRequest<Upload>>;

/// The connections to one replica that can take a request.
#[derive(Default)]
pub(crate) struct Pool {
    /// The idle connections for HTTP/1.1, each with the end of its last use. The newest is last.
    http1: Mutex<Vec<(Http1, Instant)>>,
    /// The connections for HTTP/2. All requests of an owner share one.
    http2: Mutex<Vec<Opened<http2::SendRequest<Upload>>>>,
    /// Held while such a one is opened.
    opening: tokio::sync::Mutex<()>,
}

/// The use of a replica for one request. Dropping it gives the connection back.
pub(super) struct Lease {
    pub(super) load: Load,
    http1: Option<Http1>,
    /// The start of the request, until it has an outcome.
    waits_since: Option<Instant>,
    /// True if the request has failed at this replica before. Its other idle connections may be just as stale.
    is_repeated: bool,
    /// True if the connection may take another request.
    is_reusable: bool,
}

/// The reason why a replica has not answered.
pub(super) enum SendError {
    /// No byte of the request was sent, so it may go elsewhere.
    NotSent(Box<Request<Upload>>),
    /// No rule of the mesh allows the connection.
    Denied,
    /// The replica may have acted on the request.
    Failed,
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

impl Pool {
    /// Closes the connections that are old, or were idle for long.
    pub(crate) fn sweep(&self, now: Instant) {
        lock(&self.http1).retain(|(open, used)| !open.sender.is_closed() && now.duration_since(*used) < KEEP);
        lock(&self.http2).retain(|open| !open.sender.is_closed() && now.duration_since(open.since) < MAX_AGE);
    }

    fn take_http1(&self, owner: Option<&ServiceName>) -> Option<Http1> {
        let mut idle = lock(&self.http1);
        // A connection that was given back is ready only once both bodies have passed completely.
        let at = idle.iter().rposition(|(open, _)| open.owner.as_ref() == owner && open.sender.is_ready())?;
        Some(idle.remove(at).0)
    }

    fn share_http2(&self, owner: Option<&ServiceName>) -> Option<http2::SendRequest<Upload>> {
        let all = lock(&self.http2);
        all.iter().find(|open| open.owner.as_ref() == owner && !open.sender.is_closed()).map(|open| open.sender.clone())
    }
}

impl Lease {
    pub(super) const fn new(load: Load, now: Instant, is_repeated: bool) -> Self {
        Self { load, http1: None, waits_since: Some(now), is_repeated, is_reusable: true }
    }

    /// Sends a request in the protocol of its version, and returns the head of the answer. With a `caller`, it goes through the mesh.
    pub(super) async fn send(
        &mut self,
        request: Box<Request<Upload>>,
        caller: Option<&Identity>,
    ) -> Result<Response<Incoming>, SendError> {
        let replica = Arc::clone(&self.load.0);
        let result = tokio::select! {
            biased;
            result = self.send_to(&replica, request, caller) => result,
            _ = replica.vanished.wait() => Err(SendError::Failed),
        };
        self.waits_since = None;
        result
    }

    async fn send_to(
        &mut self,
        replica: &Replica,
        request: Box<Request<Upload>>,
        caller: Option<&Identity>,
    ) -> Result<Response<Incoming>, SendError> {
        let owner = caller.map(|caller| &caller.name);
        let not_sent = |error, request| match error {
            NotConnected::Denied => SendError::Denied,
            NotConnected::Unreachable => SendError::NotSent(request),
        };
        // Opening needs much more memory than sending, so its future is not part of each request's.
        let result = if request.version() == Version::HTTP_2 {
            let mut sender = match replica.pool.share_http2(owner) {
                Some(sender) => sender,
                None => match Box::pin(open_http2(replica, caller)).await {
                    Ok(sender) => sender,
                    Err(error) => return Err(not_sent(error, request)),
                },
            };
            sender.try_send_request(*request).await
        } else {
            // Many programs send a body after all. If it came late, it would be taken for the answer to the next client.
            self.is_reusable = request.method() != Method::HEAD;
            let idle = if self.is_repeated { None } else { replica.pool.take_http1(owner) };
            let connection = match idle {
                Some(connection) => connection,
                None => match Box::pin(open_http1(replica, caller)).await {
                    Ok(sender) => Opened { sender, owner: owner.cloned(), since: Instant::now() },
                    Err(error) => return Err(not_sent(error, request)),
                },
            };
            self.http1.insert(connection).sender.try_send_request(*request).await
        };
        result.map_err(|mut error: TrySendError<_>| {
            error.take_message().map_or(SendError::Failed, |request| SendError::NotSent(request.into()))
        })
    }
}

async fn connect(replica: &Replica, caller: Option<&Identity>) -> Result<Box<dyn Stream>, NotConnected> {
    Ok(match caller {
        Some(caller) => Box::new(open_tunnel(replica, caller).await?),
        None => Box::new(replica.connect().await.map_err(|_| NotConnected::Unreachable)?),
    })
}

async fn open_http1(replica: &Replica, caller: Option<&Identity>) -> Result<http1::SendRequest<Upload>, NotConnected> {
    let stream = TokioIo::new(ReadToEnd::new(connect(replica, caller).await?));
    let opened = http1::Builder::new().max_buf_size(MAX_HEAD).handshake(stream).await;
    let (sender, connection) = opened.map_err(|_| NotConnected::Unreachable)?;
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}

async fn open_http2(replica: &Replica, caller: Option<&Identity>) -> Result<http2::SendRequest<Upload>, NotConnected> {
    let (owner, was_ejected) = (caller.map(|caller| &caller.name), replica.is_ejected());
    let _alone = replica.pool.opening.lock().await;
    if let Some(sender) = replica.pool.share_http2(owner) {
        return Ok(sender);
    } else if replica.is_ejected() && !was_ejected {
        // The request before this one has just tried in vain. Each one in the queue would wait as long again.
        return Err(NotConnected::Unreachable);
    }
    let stream = TokioIo::new(connect(replica, caller).await?);
    // A client that does not read holds only its own stream's window, so the connection's must never be the limit.
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(256 << 10).initial_connection_window_size(i32::MAX.unsigned_abs());
    let opened = builder.max_header_list_size(MAX_HEAD as u32).handshake(stream).await;
    let (sender, connection) = opened.map_err(|_| NotConnected::Unreachable)?;
    tokio::spawn(connection);
    lock(&replica.pool.http2).push(Opened { sender: sender.clone(), owner: owner.cloned(), since: Instant::now() });
    Ok(sender)
}

impl Drop for Lease {
    fn drop(&mut self) {
        let (replica, now) = (&self.load.0, Instant::now());
        if let Some(start) = self.waits_since {
            lock(&replica.record).add_abandoned(now - start, now);
        }
        let is_usable = |open: &Http1| !open.sender.is_closed() && now.duration_since(open.since) < MAX_AGE;
        let Some(open) = self.http1.take().filter(|open| self.is_reusable && is_usable(open)) else { return };
        let mut idle = lock(&replica.pool.http1);
        if idle.len() < MAX_IDLE {
            idle.push((open, now));
        }
    }
}
