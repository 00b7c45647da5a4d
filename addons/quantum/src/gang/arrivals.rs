use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::sockopt;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio_rustls::{TlsAcceptor, TlsStream};

/// An authenticated connection to another replica.
pub(super) type Stream = TlsStream<TcpStream>;

/// The timeout for a peer to authenticate.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of concurrent handshakes. A new connection evicts the oldest, so idle unauthenticated clients cannot lock out a
/// replica.
const MAX_HANDSHAKES: usize = 512;

/// The connections that other replicas have opened, and that wait to be used. There is at most one for each rank.
#[derive(Debug, Default)]
pub(super) struct IncomingConnections {
    /// The attempt that each was opened for, and the connection, by the rank of the caller.
    waiting: Mutex<BTreeMap<usize, (u64, Stream)>>,
    changed: Notify,
}

impl IncomingConnections {
    /// Accepts connections forever. A caller first sends its rank and the number of its attempt.
    pub(super) async fn accept(self: Arc<Self>, listener: TcpListener, acceptor: TlsAcceptor, size: usize) {
        let mut handshakes: VecDeque<tokio::task::JoinHandle<_>> = VecDeque::new();
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                // Most likely out of file descriptors. Finishing handshakes will free some.
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            handshakes.retain(|handshake| !handshake.is_finished());
            if handshakes.len() >= MAX_HANDSHAKES {
                handshakes.pop_front().inspect(|oldest| oldest.abort());
            }
            let greeting = Arc::clone(&self).read_handshake(socket, acceptor.clone(), size);
            handshakes.push_back(tokio::spawn(tokio::time::timeout(HANDSHAKE_TIMEOUT, greeting)));
        }
    }

    async fn read_handshake(self: Arc<Self>, socket: TcpStream, acceptor: TlsAcceptor, size: usize) -> io::Result<()> {
        configure(&socket)?;
        let mut stream = Stream::from(acceptor.accept(socket).await?);
        let rank = stream.read_u32().await? as usize;
        let attempt = stream.read_u64().await?;
        if rank < size {
            self.waiting.lock().insert(rank, (attempt, stream));
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Waits until all `ranks` have connected for `attempt`, and returns their connections.
    pub(super) async fn take(&self, ranks: Range<usize>, attempt: u64) -> Vec<Stream> {
        loop {
            {
                let mut waiting = self.waiting.lock();
                if ranks.clone().all(|rank| waiting.get(&rank).is_some_and(|(own, _)| *own == attempt)) {
                    return ranks.filter_map(|rank| waiting.remove(&rank)).map(|(_, stream)| stream).collect();
                }
            }
            self.changed.notified().await;
        }
    }
}

/// Enables `TCP_NODELAY`, and keepalives that detect a dead or rebooted peer in about a minute.
pub(super) fn configure(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, Duration::from_secs(10))?;
    sockopt::set_tcp_keepintvl(socket, Duration::from_secs(5))?;
    Ok(sockopt::set_tcp_keepcnt(socket, 10)?)
}
