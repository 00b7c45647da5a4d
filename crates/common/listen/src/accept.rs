use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::exchange::exchange;
use crate::handshake::{Security, TlsConnection, secure};
use crate::handshake_limiter::HandshakeLimiter;
use crate::limits::SlotLimits;
use crate::pool::Pool;
use crate::{ConnectionSlot, Host, Limits, NewClient};

/// The retry delay after `accept` fails.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The listen backlog; capped by `net.core.somaxconn`. Beyond it the kernel drops SYNs, so a stalled agent looks like a dead machine, and a
/// busy server's clients time out.
const BACKLOG: i32 = 4_096;

/// The data that all connections of a listener share.
struct ListenerState<H> {
    security: Security,
    limits: Limits,
    host: Arc<H>,
    handshakes: HandshakeLimiter,
    /// The listener's own runtime.
    runtime: Handle,
}

/// Accepts and serves connections until `end` completes, and then waits until the requests in progress are answered.
/// Each connection has its own task, and none of them outlives this future.
pub async fn serve<H: Host>(
    listener: TcpListener,
    security: Security,
    limits: Limits,
    host: Arc<H>,
    end: impl Future<Output = ()>,
) {
    raise_backlog(&listener);
    let (ending, shutdown) = watch::channel(false);
    let pool = Pool::with_limits(SlotLimits::new(limits.connections, matches!(security, Security::Plain)));
    let listening = Arc::new(ListenerState {
        security,
        limits,
        host,
        handshakes: HandshakeLimiter::new(),
        runtime: Handle::current(),
    });
    let mut connections = JoinSet::new();
    let mut end = std::pin::pin!(end);
    loop {
        tokio::select! {
            (stream, from) = accept(&listener, &pool) => {
                let slot = pool.admit(from.ip());
                let own = Arc::clone(&slot);
                let shared = Arc::clone(&listening);
                let shutdown = shutdown.clone();
                slot.set_task(match listening.host.bulk_runtime(from.ip()) {
                    Some(runtime) => connections.spawn_on(bulk_connection(stream, from.ip(), own, shared, shutdown), runtime),
                    None => connections.spawn(connection(stream, from.ip(), own, shared, shutdown)),
                });
            }
            Some(_) = connections.join_next(), if !connections.is_empty() => {
                if connections.is_empty() {
                    listening.host.on_idle();
                }
            }
            () = &mut end => break,
        }
    }
    drop(listener);
    ending.send_replace(true);
    while connections.join_next().await.is_some() {}
}

/// Raises a listener's backlog from Tokio's 128, so that the kernel drops no SYN in a burst of connections.
pub fn raise_backlog(listener: &TcpListener) {
    if let Err(error) = rustix::net::listen(listener, BACKLOG) {
        tracing::debug!(%error, "cannot raise the listen backlog");
    }
}

/// Waits for the next connection. If the process has run out of file descriptors, it closes idle connections of `pool`. It is cancel safe.
pub async fn accept(listener: &TcpListener, pool: &Pool) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => recover(&error, pool).await,
        }
    }
}

/// Serves a connection on the runtime that polls this future, once the handshake limiter admits it.
async fn bulk_connection<H: Host>(
    stream: TcpStream,
    address: IpAddr,
    slot: Arc<ConnectionSlot>,
    listening: Arc<ListenerState<H>>,
    shutdown: watch::Receiver<bool>,
) {
    if listening.handshakes.wait().await
        // The socket must leave the listener's runtime, which would otherwise be woken for each packet.
        && let Ok(stream) = stream.into_std().and_then(TcpStream::from_std)
    {
        connection(stream, address, slot, listening, shutdown).await;
    }
}

async fn connection<H: Host>(
    stream: TcpStream,
    address: IpAddr,
    slot: Arc<ConnectionSlot>,
    listening: Arc<ListenerState<H>>,
    mut shutdown: watch::Receiver<bool>,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "cannot set TCP_NODELAY");
    }
    let ListenerState { security, limits, host, .. } = &*listening;
    let until = Instant::now() + limits.authentication_timeout;
    // Each kind of connection boxes its own state. Without the boxes, every one of thousands of connections would need
    // room for all kinds.
    if matches!(security, Security::Plain) {
        let Some(service) = host.accept(NewClient { address, chain: None, slot: Arc::clone(&slot) }) else { return };
        return Box::pin(exchange(stream, false, service, limits, slot, until, shutdown)).await;
    }
    let secured = tokio::select! {
        secured = tokio::time::timeout_at(until, Box::pin(secure(stream, security, limits.http2.is_some()))) => secured,
        () = wait_for_shutdown(&mut shutdown) => return,
    };
    let Ok(Some(TlsConnection { mut stream, chain, http2 })) = secured else { return };
    let Some(service) = host.accept(NewClient { address, chain, slot: Arc::clone(&slot) }) else { return };
    if Handle::current().id() == listening.runtime.id() || host.bulk_runtime(address).is_some() {
        return Box::pin(exchange(stream, http2, service, limits, slot, until, shutdown)).await;
    }
    // The handshake showed that the client does not belong on the bulk runtime. Dropping the set closes the connection.
    let runtime = listening.runtime.clone();
    let mut moved = JoinSet::new();
    let serve = Box::pin(async move {
        if register_here(stream.get_mut().0).is_ok() {
            exchange(stream, http2, service, &listening.limits, slot, until, shutdown).await;
        }
    });
    moved.spawn_on(serve, &runtime);
    moved.join_next().await;
}

/// Moves a socket's registration to the current runtime.
fn register_here(socket: &mut TcpStream) -> io::Result<()> {
    *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}

/// Waits for the listener to shut down.
pub(crate) async fn wait_for_shutdown(shutdown: &mut watch::Receiver<bool>) {
    // A dropped sender means that the listener has ended, too.
    drop(shutdown.wait_for(|shutdown| *shutdown).await);
}

/// Frees resources after a connection could not be accepted. If the process has run out of file descriptors, the next
/// attempt would fail immediately.
async fn recover(error: &io::Error, pool: &Pool) {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    if matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted) {
        return;
    }
    let closed = pool.close_one();
    tracing::warn!(throttled = true, %error, closed, "cannot accept connections; the open file limit may be too low");
    tokio::time::sleep(if closed { Duration::from_millis(1) } else { RETRY_DELAY }).await;
}
