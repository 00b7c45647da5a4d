//! The connection pool of one upstream replica.

#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::body::{Body, SizeHint};
use hyper::client::conn::TrySendError;
use hyper::header::AUTHORIZATION;
use hyper::{Request, Response, Version};
use icefield_spec::ServiceName;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::BoxError;
use super::body::{Polled, RequestBody};
use super::headers::has_connection_auth;
use super::http1::Http1Connection;
use super::http2::{Http2Connection, StreamPermit};
use super::incoming::IncomingBody;
use crate::listener::allow_backpressure;
use crate::mesh::{Identity, NotConnected, open_tunnel};
use crate::replica::{Load, Replica};

/// The maximum number of idle connections to one replica.
const MAX_IDLE_CONNECTIONS: usize = 1_024;
/// The idle timeout of pooled connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum age at which a connection is reused. It lets tunnels pick up new certificates, and a draining worker at the other end exit.
const MAX_AGE: Duration = Duration::from_secs(300);

/// The number of HTTP/2 streams that a request tries on one replica. A healthy server that closes each connection after N requests
/// refuses all others that were sent with them, so a request may need a turn for every N that are ahead of it.
const MAX_STREAM_ATTEMPTS: usize = 32;

/// The identity of a client's connection. Requests carry it as an extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClientId(u64);

impl ClientId {
    pub(super) fn next() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// A connection to a replica.
struct PooledConnection<Sender> {
    sender: Sender,
    /// For a tunnel, the service whose identity it carries. No other service may use it.
    owner: Option<ServiceName>,
    /// The client that authenticated this connection with NTLM or Negotiate. No other client may reuse the connection.
    client: Option<ClientId>,
    since: Instant,
}

type Http1 = Box<PooledConnection<Http1Connection>>;

/// A socket, or a tunnel of the mesh.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The reusable connections to one replica.
#[derive(Default)]
pub(crate) struct Pool {
    /// Idle HTTP/1.1 connections with their last-used times, most recent last.
    http1: Mutex<Vec<(Http1, Instant)>>,
    /// The connections for HTTP/2. The requests of an owner fill one before the next is opened.
    http2: Mutex<Vec<PooledConnection<Http2Connection>>>,
    /// Held while an HTTP/2 connection is being opened.
    opening: tokio::sync::Mutex<()>,
}

/// A connection that is checked out for one request, and the response body. Dropping it returns the connection to the pool.
pub(super) struct Lease {
    pub(super) load: Load,
    source: Source,
    /// The request's start time; `None` once its outcome is recorded.
    pending_since: Option<Instant>,
    /// True if the request has failed at this replica before. Its other idle connections may be just as stale.
    is_retry: bool,
}

/// The source of a response's body.
#[derive(Default)]
enum Source {
    #[default]
    None,
    Http1(Http1),
    Http2 {
        body: IncomingBody,
        _permit: StreamPermit,
    },
}

/// The reason why a request got no response.
#[derive(Debug)]
pub(super) enum SendError {
    /// Nothing was sent and the request still has its body, so it is safe to retry.
    NotSent,
    /// The replica has refused the HTTP/2 stream without processing it. The request still has its body.
    Refused,
    /// The replica accepts connections, but the HTTP/2 handshake failed. The request still has its body.
    NoHttp2,
    /// No mesh rule allows the connection.
    Denied,
    /// The replica may have acted on the request.
    Failed,
}

impl SendError {
    /// Converts hyper's error, and gives `request` its body back if nothing was sent.
    pub(super) fn restore_body(
        request: &mut Request<RequestBody>,
        mut error: TrySendError<Request<RequestBody>>,
    ) -> Self {
        let Some(unsent) = error.take_message() else { return Self::Failed };
        *request.body_mut() = unsent.into_body();
        Self::NotSent
    }
}

impl From<NotConnected> for SendError {
    fn from(error: NotConnected) -> Self {
        match error {
            NotConnected::Denied => Self::Denied,
            NotConnected::Unreachable => Self::NotSent,
        }
    }
}

impl Pool {
    /// Evicts connections that exceeded their maximum age or idle timeout, or were closed by the replica.
    pub(crate) fn sweep(&self, now: Instant) {
        self.http1.lock().retain(|(open, used)| now.duration_since(*used) < IDLE_TIMEOUT && !open.sender.is_closed());
        self.http2.lock().retain(|open| !open.sender.is_closed() && now.duration_since(open.since) < MAX_AGE);
    }

    fn take_http1(&self, owner: Option<&ServiceName>, client: ClientId) -> Option<Http1> {
        let mut idle = self.http1.lock();
        let newest = |client| {
            idle.iter().rposition(|(open, used)| {
                let is_own = open.client == client && open.owner.as_ref() == owner;
                is_own && open.sender.is_ready() && !open.sender.is_expiring(*used)
            })
        };
        let at = newest(Some(client)).or_else(|| newest(None))?;
        Some(idle.remove(at).0)
    }

    fn share_http2(&self, owner: Option<&ServiceName>) -> Option<StreamPermit> {
        let mut all = self.http2.lock();
        all.iter_mut().filter(|open| open.owner.as_ref() == owner).find_map(|open| open.sender.reserve())
    }
}

impl Lease {
    pub(super) const fn new(load: Load, now: Instant, is_retry: bool) -> Self {
        Self { load, source: Source::None, pending_since: Some(now), is_retry }
    }

    /// Sends a request in the protocol of its version, and returns the head of the response. With a `caller`, it goes through the mesh.
    /// The request loses its body, and keeps its head for another attempt.
    pub(super) async fn send(
        &mut self,
        request: &mut Request<RequestBody>,
        caller: Option<&Identity>,
    ) -> Result<Response<()>, SendError> {
        let replica = Arc::clone(&self.load.0);
        let result = tokio::select! {
            biased;
            result = self.send_to(&replica, request, caller) => result,
            _ = replica.node_down.wait() => Err(SendError::Failed),
        };
        self.pending_since = None;
        result
    }

    async fn send_to(
        &mut self,
        replica: &Replica,
        request: &mut Request<RequestBody>,
        caller: Option<&Identity>,
    ) -> Result<Response<()>, SendError> {
        let owner = caller.map(|caller| &caller.name);
        // Opening needs much more memory than sending, so its future is not part of each request's.
        if request.version() == Version::HTTP_2 {
            for _ in 0..MAX_STREAM_ATTEMPTS {
                let mut permit = match replica.pool.share_http2(owner) {
                    Some(permit) => permit,
                    None => Box::pin(open_http2(replica, caller)).await?,
                };
                let (head, body) = match permit.send(request).await {
                    Err(SendError::Refused) => continue,
                    result => result?.into_parts(),
                };
                self.source = Source::Http2 { body: IncomingBody::new(body, Version::HTTP_2), _permit: permit };
                return Ok(Response::from_parts(head, ()));
            }
            return Err(SendError::Refused);
        }
        let client = request.extensions().get().copied().unwrap_or_else(ClientId::next);
        let authenticated = has_connection_auth(request.headers(), &AUTHORIZATION).then_some(client);
        while !self.is_retry
            && let Some(mut open) = replica.pool.take_http1(owner, client)
        {
            open.client = open.client.or(authenticated);
            match open.sender.send(request).await {
                Ok(response) => {
                    self.source = Source::Http1(open);
                    return Ok(response);
                }
                // A stale idle connection counts neither as a replica failure nor as an attempt.
                Err(SendError::NotSent) => {}
                Err(error) => return Err(error),
            }
        }
        let mut open = Box::pin(open_http1(replica, caller)).await?;
        open.client = authenticated;
        let response = open.sender.send(request).await.map_err(|_| SendError::Failed)?;
        self.source = Source::Http1(open);
        Ok(response)
    }
}

/// Returns a request with the body of `request`, and a copy of its head.
pub(super) fn take_copy(request: &mut Request<RequestBody>) -> Request<RequestBody> {
    let mut copy = Request::new(std::mem::take(request.body_mut()));
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    // hyper keeps the spelling of the header names here.
    *copy.extensions_mut() = request.extensions().clone();
    copy
}

async fn connect(
    replica: &Replica,
    caller: Option<&Identity>,
    version: Version,
) -> Result<Box<dyn Stream>, NotConnected> {
    let configure = |socket: &TcpStream| {
        // HTTP/2 has its own flow control, so a working replica never stops reading its socket.
        if version != Version::HTTP_2 {
            allow_backpressure(socket);
        }
    };
    if let Some(caller) = caller {
        let tunnel = open_tunnel(replica, caller).await?;
        configure(&tunnel.get_ref().0.socket);
        return Ok(Box::new(tunnel));
    }
    let socket = replica.connect().await.map_err(|_| NotConnected::Unreachable)?;
    configure(&socket);
    Ok(Box::new(socket))
}

async fn open_http1(replica: &Replica, caller: Option<&Identity>) -> Result<Http1, NotConnected> {
    let stream = connect(replica, caller, Version::HTTP_11).await?;
    let sender = Http1Connection::new(stream).await.map_err(|_| NotConnected::Unreachable)?;
    Ok(Box::new(PooledConnection {
        sender,
        owner: caller.map(|caller| caller.name.clone()),
        client: None,
        since: Instant::now(),
    }))
}

async fn open_http2(replica: &Replica, caller: Option<&Identity>) -> Result<StreamPermit, SendError> {
    let owner = caller.map(|caller| &caller.name);
    let was_ejected = replica.is_ejected();
    let _opening_guard = replica.pool.opening.lock().await;
    if let Some(permit) = replica.pool.share_http2(owner) {
        return Ok(permit);
    } else if replica.is_ejected() && !was_ejected {
        // The previous request has just failed to connect. Fail fast, or each queued request would wait for its own timeout.
        return Err(SendError::NotSent);
    }
    let stream = connect(replica, caller, Version::HTTP_2).await?;
    let mut sender = Http2Connection::new(stream).await.ok_or(SendError::NoHttp2)?;
    let permit = sender.reserve().ok_or(SendError::Refused)?;
    let opened = PooledConnection { sender, owner: owner.cloned(), client: None, since: Instant::now() };
    replica.pool.http2.lock().push(opened);
    Ok(permit)
}

impl Body for Lease {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        match &mut self.source {
            Source::None => Poll::Ready(None),
            Source::Http1(open) => open.sender.poll_frame(context),
            Source::Http2 { body, .. } => Pin::new(body).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::None => true,
            Source::Http1(open) => open.sender.is_end_stream(),
            Source::Http2 { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::None => SizeHint::with_exact(0),
            Source::Http1(open) => open.sender.size_hint(),
            Source::Http2 { body, .. } => body.size_hint(),
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let replica = &self.load.0;
        let now = Instant::now();
        if let Some(start) = self.pending_since {
            replica.stats.lock().add_abandoned(now - start, now);
        }
        let Source::Http1(mut open) = std::mem::take(&mut self.source) else { return };
        if !open.sender.finish() || now.duration_since(open.since) >= MAX_AGE {
            return;
        }
        let mut idle = replica.pool.http1.lock();
        if idle.len() == MAX_IDLE_CONNECTIONS {
            idle.retain(|(open, _)| !open.sender.is_closed());
        }
        if idle.len() < MAX_IDLE_CONNECTIONS {
            idle.push((open, now));
        }
    }
}
