//! A client connection: protocol detection, idle timeouts, and draining when the worker is replaced.

use std::net::SocketAddrV4;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use hyper::body::{Body as _, Incoming};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Method, Request, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use icefield_spec::ServiceName;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;

use super::incoming::IncomingBody;
use super::linger::Lingering;
use super::pool::ClientId;
use super::request::handle;
use crate::certificates::ACME_PROTOCOL;
use crate::limits::Slot;
use crate::mesh::InboundCall;
use crate::table::Table;
use crate::worker::Proxy;

/// The timeout for the TLS handshake or the first bytes.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(10);
/// The idle timeout, for a client that neither completes a request head nor transfers any body data.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The idle timeout while the worker drains. An active client gets `Connection: close` instead, which cannot race with its next request.
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The start of the HTTP/2 connection preface.
const PREFACE: [u8; 3] = *b"PRI";
/// The maximum size of a request or response head, in bytes.
pub(super) const MAX_HEAD_BYTES: usize = 64 << 10;
/// The number of cancelled requests by which a connection may exceed its completed ones (HTTP/2 Rapid Reset, CVE-2023-44487).
const MAX_CANCELLED_REQUESTS: u32 = 200;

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
}

/// Serves a plaintext connection: HTTP/1.1, or h2c if the client starts with the HTTP/2 preface, as gRPC clients do.
pub(crate) async fn serve_plain(proxy: Arc<Proxy>, socket: TcpStream, slot: Slot, role: Role) {
    // Clients often connect before they have a request to send.
    let mut start = [0; 3];
    let first_bytes_timeout = if matches!(role, Role::Gateway) { FIRST_BYTES_TIMEOUT } else { IDLE_TIMEOUT };
    if let Ok(Ok(1..)) = timeout(first_bytes_timeout, socket.peek(&mut start)).await {
        Connection::new(proxy, slot, role, false).serve(socket, start == PREFACE).await;
    }
}

/// Serves HTTP/1.1 or HTTP/2 over a mesh tunnel.
pub(crate) async fn serve_tunnel(proxy: Arc<Proxy>, mut tunnel: TlsStream<TcpStream>, slot: Slot, call: InboundCall) {
    if let Ok(Ok(start @ [_, ..])) = timeout(IDLE_TIMEOUT, tunnel.fill_buf()).await {
        let is_http2 = start.starts_with(&PREFACE);
        Connection::new(proxy, slot, Role::Inbound(call), true).serve(tunnel, is_http2).await;
    }
}

/// Serves a connection with TLS.
pub(crate) async fn serve_tls(proxy: Arc<Proxy>, socket: TcpStream, slot: Slot) {
    let Ok(Ok(stream)) = timeout(FIRST_BYTES_TIMEOUT, proxy.tls.accept(socket)).await else { return };
    let protocol = stream.get_ref().1.alpn_protocol();
    if protocol != Some(ACME_PROTOCOL) {
        let is_http2 = protocol == Some(b"h2");
        Connection::new(proxy, slot, Role::Gateway, true).serve(stream, is_http2).await;
    }
}

impl Connection {
    fn new(proxy: Arc<Proxy>, slot: Slot, role: Role, is_secure: bool) -> Arc<Self> {
        let (waiting, progress, cancelled, has_upload) = Default::default();
        Arc::new(Self { id: ClientId::next(), proxy, slot, role, is_secure, waiting, progress, cancelled, has_upload })
    }

    /// True if the mesh policy allowed a request when it started, but no longer does.
    pub(super) fn is_revoked(&self, table: &Table, (method, uri): (&Method, &Uri)) -> bool {
        matches!(&self.role, Role::Inbound(call) if call.is_revoked(&table.mesh, (method.as_str(), uri.path())))
    }

    pub(super) fn is_abusive(&self) -> bool {
        // Services cancel calls as a matter of course, and many of them share a tunnel.
        matches!(self.role, Role::Gateway) && self.cancelled.load(Relaxed) > MAX_CANCELLED_REQUESTS
    }

    async fn serve(self: Arc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, is_http2: bool) {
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
            }
            Box::pin(handle(Arc::clone(&own), request))
        });
        if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            // In the mesh, one connection carries all calls of a service, some of which never end.
            let streams = if matches!(self.role, Role::Gateway) { 100 } else { 2_000 };
            builder
                .timer(TokioTimer::new())
                .max_concurrent_streams(streams)
                .max_header_list_size(MAX_HEAD_BYTES as u32);
            builder
                .initial_connection_window_size(512 << 10)
                .initial_stream_window_size(256 << 10)
                .max_send_buf_size(64 << 10);
            let mut served = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
            self.watch(served.as_mut(), true, http2::Connection::graceful_shutdown).await;
        } else {
            let mut builder = http1::Builder::new();
            builder.max_buf_size(MAX_HEAD_BYTES).header_read_timeout(None);
            let own = Arc::clone(&self);
            let stream = Lingering::new(stream, move || own.has_upload.load(Relaxed));
            let served = pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
            self.watch(served, false, http1::UpgradeableConnection::graceful_shutdown).await;
        }
    }

    /// Drives a connection to completion. An idle one is shut down gracefully with `close`, and dropped if it stays idle.
    async fn watch<F: Future>(&self, mut served: Pin<&mut F>, is_http2: bool, close: impl Fn(Pin<&mut F>)) {
        let mut idle = Duration::ZERO;
        let mut seen = 0;
        let mut is_draining = false;
        loop {
            let (step, limit) = if is_draining {
                (DRAIN_IDLE_TIMEOUT / 4, DRAIN_IDLE_TIMEOUT)
            } else {
                (IDLE_TIMEOUT / 12, IDLE_TIMEOUT)
            };
            tokio::select! {
                biased;
                _ = &mut served => return,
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
            if idle > IDLE_TIMEOUT || self.is_abusive() {
                return;
            } else if idle >= limit {
                close(served.as_mut());
            }
        }
    }
}
