//! A client connection: protocol detection, idle timeouts, and draining when the worker is replaced.

use std::net::SocketAddrV4;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::body::{Body as _, Incoming};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Method, Request, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use icefield_spec::{Gateway, ServiceName};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;

use super::client_stream::ClientStream;
use super::incoming::IncomingBody;
use super::linger::Lingering;
use super::pool::ClientId;
use super::request::handle;
use super::unsent::BusyUntilFlushed;
use crate::affinity::Affinity;
use crate::certificates::ACME_PROTOCOL;
use crate::limits::Slot;
use crate::mesh::InboundCall;
use crate::table::Table;
use crate::worker::Proxy;

/// The timeout for the TLS handshake or the first bytes.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest interval between two checks of a connection's timeouts.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The idle timeout while the worker drains. An active client gets `Connection: close` instead, which cannot race with its next request.
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The start of the HTTP/2 connection preface.
const PREFACE: [u8; 3] = *b"PRI";
/// The maximum size of a request or response head, in bytes.
pub(super) const MAX_HEAD_BYTES: usize = 64 << 10;
/// The maximum number of headers in a service's request or response. A gateway's clients have hyper's default of 100.
pub(super) const MAX_SERVICE_HEADERS: usize = 500;
/// The number of cancelled requests by which a connection may exceed its completed ones (HTTP/2 Rapid Reset, CVE-2023-44487).
const MAX_CANCELLED_REQUESTS: u32 = 300;
/// The limit on reset streams for an HTTP/2 connection that many clients share. With h2's defaults, which start at 20, one client's
/// cancellations would close it for all.
pub(super) const MAX_SHARED_RESETS: usize = 10_000;

/// The proxy's role on a connection.
pub(crate) enum Role {
    Gateway,
    /// Forwards requests from a local service to a mesh address. `caller` is `None` if the process belongs to no service.
    Outbound {
        caller: Option<ServiceName>,
        target: SocketAddrV4,
    },
    /// Authorizes requests to a local replica.
    Inbound(InboundCall),
}

/// Per-connection state, shared by all requests on a client connection.
pub(super) struct Connection {
    pub(super) id: ClientId,
    pub(super) proxy: Arc<Proxy>,
    pub(super) slot: Slot,
    pub(super) role: Role,
    pub(super) is_secure: bool,
    /// The number of requests that wait for a replica, and not for the client.
    pub(super) waiting: AtomicU32,
    /// A counter that advances whenever a request or body makes progress.
    pub(super) progress: AtomicU32,
    /// The number of cancelled requests, minus those completed since.
    pub(super) cancelled: AtomicU32,
    /// True if the latest HTTP/1.1 request has a body.
    has_upload: AtomicBool,
    /// True once the connection has switched to another protocol.
    pub(super) is_upgraded: AtomicBool,
    /// The session that keeps the connection on one replica after an NTLM or Negotiate login.
    pub(super) login_session: OnceLock<Affinity>,
    /// True for the mesh and for trusted proxies, whose connections carry the requests of many clients.
    is_trusted: bool,
    idle_timeout: Duration,
    send_timeout: Duration,
}

/// Serves a plaintext connection: HTTP/1.1, or h2c if the client starts with the HTTP/2 preface, as gRPC clients do.
pub(crate) async fn serve_plain(proxy: Arc<Proxy>, socket: TcpStream, slot: Slot, role: Role) {
    // Clients often connect before they have a request to send.
    let mut start = [0; 3];
    let connection = Connection::new(proxy, slot, role, false);
    let first_bytes_timeout = if connection.is_trusted { connection.idle_timeout } else { FIRST_BYTES_TIMEOUT };
    if let Ok(Ok(1..)) = timeout(first_bytes_timeout, socket.peek(&mut start)).await {
        connection.serve(socket, start == PREFACE).await;
    }
}

/// Serves HTTP/1.1 or HTTP/2 over a mesh tunnel.
pub(crate) async fn serve_tunnel(proxy: Arc<Proxy>, mut tunnel: TlsStream<TcpStream>, slot: Slot, call: InboundCall) {
    if let Ok(Ok(start @ [_, ..])) = timeout(Gateway::IDLE_TIMEOUT.duration(), tunnel.fill_buf()).await {
        let is_http2 = start.starts_with(&PREFACE);
        Connection::new(proxy, slot, Role::Inbound(call), true).serve(tunnel, is_http2).await;
    }
}

/// Serves a connection with TLS.
pub(crate) async fn serve_tls(proxy: Arc<Proxy>, socket: TcpStream, slot: Slot) {
    let stream = match timeout(FIRST_BYTES_TIMEOUT, proxy.tls.accept(socket)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return tracing::debug!(%error, "a TLS handshake failed"),
        Err(_) => return tracing::debug!("a TLS handshake timed out"),
    };
    let protocol = stream.get_ref().1.alpn_protocol();
    if protocol != Some(ACME_PROTOCOL) {
        let is_http2 = protocol == Some(b"h2");
        Connection::new(proxy, slot, Role::Gateway, true).serve(stream, is_http2).await;
    }
}

impl Connection {
    fn new(proxy: Arc<Proxy>, slot: Slot, role: Role, is_secure: bool) -> Arc<Self> {
        let gateway = Arc::clone(&proxy.table().gateway);
        let is_mesh = !matches!(role, Role::Gateway);
        let send_timeout = gateway.send_timeout.unwrap_or(Gateway::SEND_TIMEOUT).duration();
        Arc::new(Self {
            id: ClientId::next(),
            is_trusted: is_mesh || gateway.trusted_proxies.iter().any(|range| range.contains(&slot.address)),
            idle_timeout: gateway.idle_timeout.unwrap_or(Gateway::IDLE_TIMEOUT).duration(),
            send_timeout: if is_mesh { Duration::MAX } else { send_timeout },
            proxy,
            slot,
            role,
            is_secure,
            waiting: AtomicU32::new(0),
            progress: AtomicU32::new(0),
            cancelled: AtomicU32::new(0),
            has_upload: AtomicBool::new(false),
            is_upgraded: AtomicBool::new(false),
            login_session: OnceLock::new(),
        })
    }

    /// True if the mesh policy allowed a request when it started, but no longer does.
    pub(super) fn is_revoked(&self, table: &Table, (method, uri): (&Method, &Uri)) -> bool {
        matches!(&self.role, Role::Inbound(call) if call.is_revoked(&table.mesh, (method.as_str(), uri.path())))
    }

    pub(super) fn is_abusive(&self) -> bool {
        !self.is_trusted && self.cancelled.load(Relaxed) > MAX_CANCELLED_REQUESTS
    }

    async fn serve(self: Arc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, is_http2: bool) {
        let stream = BusyUntilFlushed::new(stream, Arc::clone(&self));
        let own = Arc::clone(&self);
        // The future of a request is large, and the library would move it around and keep it for idle connections.
        let service = service_fn(move |request: Request<Incoming>| {
            if !is_http2 {
                own.has_upload.store(!request.body().is_end_stream(), Relaxed);
            }
            let version = request.version();
            let mut request = Box::new(request.map(|body| IncomingBody::new(body, version)));
            if matches!(own.role, Role::Gateway) {
                request.body_mut().linger();
                request.body_mut().drop_trailers();
            }
            Box::pin(handle(Arc::clone(&own), request))
        });
        if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            // In the mesh, one connection carries all calls of a service, some of which never end.
            let streams = if self.is_trusted { 2_000 } else { 250 };
            // Uploads that a replica does not read use up this window, and then block the others. At the edge, memory matters more.
            let window: u32 = if matches!(self.role, Role::Gateway) { 512 << 10 } else { 16 << 20 };
            builder
                .timer(TokioTimer::new())
                .max_concurrent_streams(streams)
                .max_header_list_size(MAX_HEAD_BYTES as u32);
            builder
                .initial_connection_window_size(window)
                .initial_stream_window_size(256 << 10)
                .max_send_buf_size(64 << 10);
            if self.is_trusted {
                builder.max_pending_accept_reset_streams(MAX_SHARED_RESETS);
                builder.max_local_error_reset_streams(MAX_SHARED_RESETS);
            }
            let mut served = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
            self.watch(served.as_mut(), true, http2::Connection::graceful_shutdown).await;
        } else {
            let mut builder = http1::Builder::new();
            builder.max_buf_size(MAX_HEAD_BYTES).header_read_timeout(None).preserve_header_case(true).half_close(true);
            if self.is_trusted {
                builder.max_headers(MAX_SERVICE_HEADERS);
            }
            let own = Arc::clone(&self);
            let stream = Lingering::new(stream, move || own.has_upload.load(Relaxed) && !own.is_upgraded.load(Relaxed));
            let stream = ClientStream::new(stream, Arc::clone(&self));
            let served = pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
            if let Some(Err(error)) = self.watch(served, false, http1::UpgradeableConnection::graceful_shutdown).await
                && error.is_parse()
            {
                self.log_parse_error(&error);
            }
        }
    }

    /// Logs a request that hyper has rejected itself. The mesh has no access log, but this is the only trace of the request.
    fn log_parse_error(&self, error: &hyper::Error) {
        let status = if error.is_parse_too_large() { 431 } else { 400 };
        let address = self.slot.address;
        match &self.role {
            Role::Gateway if !self.proxy.table().gateway.access_log => {}
            Role::Outbound { caller: Some(caller), target } => {
                self.proxy.log.add(format_args!("client={caller} status={status} to={target} error=\"{error}\""));
            }
            _ => self.proxy.log.add(format_args!("client={address} status={status} error=\"{error}\"")),
        }
    }

    /// Drives a connection to completion; `None` if it timed out or was abusive. An idle one is shut down gracefully with `close`, which
    /// lets a slow client finish its response.
    async fn watch<F: Future>(
        &self,
        mut served: Pin<&mut F>,
        is_http2: bool,
        close: impl Fn(Pin<&mut F>),
    ) -> Option<F::Output> {
        let interval = MAX_CHECK_INTERVAL.min(self.idle_timeout.min(self.send_timeout) / 4);
        let mut idle = Duration::ZERO;
        let mut seen = 0;
        let mut is_draining = false;
        loop {
            let step = if is_draining { DRAIN_IDLE_TIMEOUT / 4 } else { interval };
            let close_after = if is_draining { DRAIN_IDLE_TIMEOUT } else { self.idle_timeout };
            tokio::select! {
                biased;
                result = &mut served => return Some(result),
                () = sleep(step) => {}
                () = self.proxy.until_draining(), if !is_draining => {
                    is_draining = true;
                    // GOAWAY tells the client which requests were accepted, so none is lost.
                    if is_http2 {
                        close(served.as_mut());
                    }
                    continue;
                }
            }
            let has_progress = std::mem::replace(&mut seen, self.progress.load(Relaxed)) != seen;
            idle = if has_progress || self.waiting.load(Relaxed) > 0 { Duration::ZERO } else { idle + step };
            let drop_after = if seen == 0 {
                // The first request head is still incomplete (Slowloris).
                self.idle_timeout
            } else if self.slot.unread.load(Relaxed) > 0 {
                self.send_timeout
            } else {
                // The end of the last response may still be in hyper's buffer.
                self.send_timeout.max(self.idle_timeout)
            };
            if idle > drop_after || self.is_abusive() {
                return None;
            } else if idle >= close_after {
                close(served.as_mut());
            }
        }
    }
}
