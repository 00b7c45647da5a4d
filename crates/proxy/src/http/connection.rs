//! The connection of one client: its protocol, and its end if the client is too slow or the worker is replaced.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::request::handle;
use crate::certificates::ACME_PROTOCOL;
use crate::limits::Slot;
use crate::worker::Proxy;

/// The longest wait for a handshake or for the first bytes.
const GREETING: Duration = Duration::from_secs(10);
/// The longest time in which a client neither completes a head nor sends or reads a part of a body.
const IDLE: Duration = Duration::from_secs(60);
/// The same while the worker drains. A client that is still active gets `Connection: close`, which cannot cross one of its requests.
const IDLE_DRAINING: Duration = Duration::from_secs(2);
/// The largest head of a request or an answer, in bytes.
pub(super) const MAX_HEAD: usize = 64 << 10;
/// The number of requests that a connection may cancel beyond those that it lets finish (CVE-2023-44487).
const MAX_CANCELLED: u32 = 200;

/// The state of a client's connection that its requests share.
pub(super) struct Connection {
    pub(super) proxy: Arc<Proxy>,
    pub(super) slot: Slot,
    pub(super) is_secure: bool,
    /// The number of requests that wait for a replica, and not for the client.
    pub(super) waiting: AtomicU32,
    /// A number that changes whenever a request or a body makes progress.
    pub(super) progress: AtomicU32,
    /// The number of requests that were cancelled, less those that were answered since.
    pub(super) cancelled: AtomicU32,
}

/// Serves a connection without TLS: HTTP/1.1, or HTTP/2 if the client begins with its preface, as those of gRPC do.
pub(crate) async fn serve_plain(proxy: Arc<Proxy>, socket: TcpStream, slot: Slot) {
    let mut start = [0; 3];
    if let Ok(Ok(1..)) = timeout(GREETING, socket.peek(&mut start)).await {
        Connection::new(proxy, slot, false).serve(socket, &start == b"PRI").await;
    }
}

/// Serves a connection with TLS.
pub(crate) async fn serve_tls(proxy: Arc<Proxy>, socket: TcpStream, slot: Slot) {
    let Ok(Ok(stream)) = timeout(GREETING, proxy.tls.accept(socket)).await else { return };
    let protocol = stream.get_ref().1.alpn_protocol();
    if protocol != Some(ACME_PROTOCOL) {
        let is_http2 = protocol == Some(b"h2");
        Connection::new(proxy, slot, true).serve(stream, is_http2).await;
    }
}

impl Connection {
    fn new(proxy: Arc<Proxy>, slot: Slot, is_secure: bool) -> Arc<Self> {
        let (waiting, progress, cancelled) = Default::default();
        Arc::new(Self { proxy, slot, is_secure, waiting, progress, cancelled })
    }

    pub(super) fn is_abusive(&self) -> bool {
        self.cancelled.load(Relaxed) > MAX_CANCELLED
    }

    async fn serve(self: Arc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, is_http2: bool) {
        let own = Arc::clone(&self);
        let service = service_fn(move |request| {
            let connection = Arc::clone(&own);
            async move { Ok::<_, Infallible>(handle(connection, request).await) }
        });
        if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.timer(TokioTimer::new()).max_concurrent_streams(100).max_header_list_size(MAX_HEAD as u32);
            builder
                .initial_connection_window_size(512 << 10)
                .initial_stream_window_size(256 << 10)
                .max_send_buf_size(64 << 10);
            let served = pin!(builder.serve_connection(TokioIo::new(stream), service));
            self.watch(served, true, http2::Connection::graceful_shutdown).await;
        } else {
            let mut builder = http1::Builder::new();
            builder.max_buf_size(MAX_HEAD).header_read_timeout(None);
            let served = pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
            self.watch(served, false, http1::UpgradeableConnection::graceful_shutdown).await;
        }
    }

    /// Drives a connection until it ends. An idle one is asked to `close`, and dropped if it stays idle.
    async fn watch<F: Future>(&self, mut served: Pin<&mut F>, is_http2: bool, close: impl Fn(Pin<&mut F>)) {
        let (mut idle, mut seen, mut is_draining) = (Duration::ZERO, 0, false);
        loop {
            let (step, limit) = if is_draining { (IDLE_DRAINING / 4, IDLE_DRAINING) } else { (IDLE / 12, IDLE) };
            tokio::select! {
                biased;
                _ = &mut served => return,
                () = sleep(step) => {}
                () = self.proxy.until_draining(), if !is_draining => {
                    is_draining = true;
                    // HTTP/2 tells the client which requests it has taken, so none is lost.
                    if is_http2 {
                        close(served.as_mut());
                    }
                    continue;
                }
            }
            let has_progress = std::mem::replace(&mut seen, self.progress.load(Relaxed)) != seen;
            idle = if has_progress || self.waiting.load(Relaxed) > 0 { Duration::ZERO } else { idle + step };
            if idle > IDLE || self.is_abusive() {
                return;
            } else if idle >= limit {
                close(served.as_mut());
            }
        }
    }
}
