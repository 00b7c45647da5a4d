//! One port of one replica: connections to it, and its load.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::{Duration, Instant};

use icefield_spec::{Mesh, ServiceName};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SetOnce};

use crate::http::Pool;
use crate::listener;
use crate::stats::ReplicaStats;

/// The connect timeout. It allows for one SYN retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

pub(crate) struct Replica {
    pub(crate) address: SocketAddr,
    /// The replica's service, if the replica is reached through the mesh proxy on its node.
    pub(crate) tunnel: Option<ServiceName>,
    pub(crate) pool: Pool,
    /// Limits concurrent tunnel handshakes, because the remote proxy limits them too.
    pub(crate) handshakes: Semaphore,
    pub(crate) stats: Mutex<ReplicaStats>,
    /// The number of in-flight requests and connections; see [`Load`].
    load: AtomicU32,
    /// A lock-free copy of the ejection state in `stats`.
    is_ejected: AtomicBool,
    /// Set once the replica's node is known to be down.
    pub(crate) node_down: SetOnce<()>,
}

/// A guard that counts one in-flight request or connection of a replica.
pub(crate) struct Load(pub(crate) Arc<Replica>);

impl Replica {
    /// Creates a replica. If it `is_new`, it gets a slow start.
    pub(crate) fn new(address: SocketAddr, tunnel: Option<ServiceName>, is_new: bool) -> Self {
        let (pool, load, is_ejected, node_down) = Default::default();
        Self {
            address,
            tunnel,
            pool,
            handshakes: Semaphore::new(16),
            stats: ReplicaStats::new(Instant::now(), is_new).into(),
            load,
            is_ejected,
            node_down,
        }
    }

    pub(crate) fn load(&self) -> u32 {
        self.load.load(Relaxed)
    }

    pub(crate) fn is_ejected(&self) -> bool {
        self.is_ejected.load(Relaxed)
    }

    /// Returns the address that connections go to.
    fn next_hop(&self) -> SocketAddr {
        if self.tunnel.is_some() { SocketAddr::new(self.address.ip(), Mesh::PORT) } else { self.address }
    }

    /// Opens a connection to the replica, or to the mesh proxy on its node. If that fails, the replica is ejected.
    pub(crate) async fn connect(&self) -> io::Result<TcpStream> {
        let result = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(self.next_hop())).await;
        let socket = result.unwrap_or_else(|elapsed| Err(elapsed.into())).inspect_err(|error| self.eject(error))?;
        listener::set_tcp_options(&socket)?;
        Ok(socket)
    }

    /// Temporarily removes the replica from load balancing.
    pub(crate) fn eject(&self, reason: &dyn std::fmt::Display) {
        let mut stats = self.stats.lock();
        self.is_ejected.store(true, Relaxed);
        if stats.eject(Instant::now()) {
            tracing::warn!("ejected upstream {}: {reason}", self.address);
        }
    }

    /// Readmits the replica if its ejection has expired, and closes idle connections.
    pub(crate) fn sweep(&self, now: Instant) {
        let mut stats = self.stats.lock();
        if stats.ejected_until.take_if(|until| *until <= now).is_some() {
            self.is_ejected.store(false, Relaxed);
        }
        drop(stats);
        self.pool.sweep(now);
    }

    /// Probes a delisted replica to find out whether it is draining or its machine is down. TCP would take a minute to notice.
    pub(crate) async fn probe_after_removal(self: Arc<Self>) {
        let answer = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(self.next_hop())).await;
        let is_there =
            |result: io::Result<_>| result.err().is_none_or(|error| error.kind() != io::ErrorKind::HostUnreachable);
        if !answer.is_ok_and(is_there) {
            // It may be set already.
            let _ = self.node_down.set(());
        }
    }
}

impl Load {
    pub(crate) fn of(replica: &Arc<Replica>) -> Self {
        replica.load.fetch_add(1, Relaxed);
        Self(Arc::clone(replica))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.load.fetch_sub(1, Relaxed);
    }
}
