use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::RwLock;
use tokio::net::{TcpListener, UdpSocket};
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use crate::answer::{Transport, Verdict};
use crate::forward::Forward;
use crate::resolver::{QueryCounts, Resolver};
use crate::tcp;
use crate::zone::Zone;

/// The reason why a DNS server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    /// The address is a wildcard, so the server would answer everyone who can reach the machine.
    #[error(
        "invalid DNS listen address {0}: must not be a wildcard, because DNS is for this node only; use its own address or 127.0.0.1"
    )]
    Unspecified(SocketAddr),
    /// The server cannot listen on the address.
    #[error("cannot serve DNS on {address}: {source}")]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
}

/// A running DNS server, which stops when this value is dropped.
///
/// It has its own thread, so that many queries cannot delay the agent's other work.
#[derive(Debug)]
pub struct DnsServer {
    address: SocketAddr,
    queries: Arc<QueryCounts>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl DnsServer {
    /// Starts a server on `address` that answers from the current state of `zone`. Port 0 picks a free port. `seed` is the initial
    /// round-robin offset.
    ///
    /// # Errors
    /// Fails if the server cannot listen on `address` over both UDP and TCP, or if `address` stands for all addresses
    /// of the machine.
    pub fn start(address: SocketAddr, zone: Arc<RwLock<Zone>>, forward: &Forward, seed: u64) -> Result<Self, DnsError> {
        if address.ip().is_unspecified() {
            return Err(DnsError::Unspecified(address));
        }
        let listen = |source| DnsError::Listen { address, source };
        let (udp, tcp) = bind(address).map_err(listen)?;
        let address = tcp.local_addr().map_err(listen)?;
        let resolver = Resolver::new(zone, forward, address, seed);
        let queries = Arc::clone(&resolver.counts);
        let runtime = Builder::new_current_thread().enable_all().build().map_err(listen)?;
        let (stop, stopped) = oneshot::channel();
        let serve = move || {
            // The runtime is single-threaded, so this span covers all of its tasks.
            let _span = tracing::info_span!("dns", %address).entered();
            runtime.block_on(async {
                let resolver = Arc::new(resolver);
                let (Ok(udp), Ok(tcp)) = (UdpSocket::from_std(udp), TcpListener::from_std(tcp)) else {
                    tracing::error!("cannot serve DNS: the sockets are unusable");
                    return;
                };
                tokio::select! {
                    _ = stopped => {}
                    () = serve_udp(Arc::new(udp), Arc::clone(&resolver)) => {}
                    () = tcp::serve(tcp, Arc::clone(&resolver)) => {}
                    () = resolver.forwarder.watch_resolvers() => {}
                }
            });
        };
        let thread = std::thread::Builder::new().name("dns".into()).spawn(serve).map_err(listen)?;
        Ok(Self { address, queries, stop: Some(stop), thread: Some(thread) })
    }

    /// Returns the live query counters.
    pub fn queries(&self) -> Arc<QueryCounts> {
        Arc::clone(&self.queries)
    }

    /// Returns the address that the server listens on.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for DnsServer {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            // Sending fails only if the server has already stopped.
            let _ = stop.send(());
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Binds sockets for UDP and TCP to the same port.
pub(crate) fn bind(address: SocketAddr) -> io::Result<(std::net::UdpSocket, std::net::TcpListener)> {
    /// The number of attempts to find a port that is free for both protocols.
    const BIND_ATTEMPTS: u32 = 16;
    let mut tries = if address.port() == 0 { BIND_ATTEMPTS } else { 1 };
    loop {
        let tcp = std::net::TcpListener::bind(address)?;
        match std::net::UdpSocket::bind(tcp.local_addr()?) {
            Ok(udp) => {
                udp.set_nonblocking(true)?;
                tcp.set_nonblocking(true)?;
                return Ok((udp, tcp));
            }
            Err(error) if tries <= 1 => return Err(error),
            Err(_) => tries -= 1,
        }
    }
}

/// Answers queries over UDP.
pub(crate) async fn serve_udp(socket: Arc<UdpSocket>, resolver: Arc<Resolver>) {
    /// The maximum number of packets to handle before yielding to TCP connections and forwarded queries.
    const MAX_BATCH: usize = 64;
    /// The longest query that is read, in bytes. Longer ones are truncated, and then refused as malformed.
    const MAX_MESSAGE: usize = 4_096;
    let mut query = vec![0; MAX_MESSAGE];
    let mut out = Vec::with_capacity(MAX_MESSAGE);
    loop {
        if let Err(error) = socket.readable().await {
            tracing::error!(%error, "the DNS server has stopped");
            return;
        }
        for _ in 0..MAX_BATCH {
            let (length, from) = match socket.try_recv_from(&mut query) {
                Ok(received) => received,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // The error is for an earlier response whose client was unreachable.
                Err(_) => continue,
            };
            let query = query.get(..length).unwrap_or_default();
            let client = resolver.client(from.ip());
            match resolver.answer_from_zone(query, Transport::Udp, client, &mut out) {
                Verdict::Drop => {}
                Verdict::Answered => {
                    // If the answer gets lost, the client asks again.
                    let _ = socket.try_send_to(&out, from);
                }
                verdict @ (Verdict::Outside | Verdict::NotLoaded) => {
                    let socket = Arc::clone(&socket);
                    let resolver = Arc::clone(&resolver);
                    let query = query.to_vec();
                    let mut out = if verdict == Verdict::NotLoaded { out.clone() } else { Vec::new() };
                    tokio::spawn(async move {
                        match verdict {
                            Verdict::NotLoaded => {
                                resolver.answer_when_loaded(&query, Transport::Udp, client, &mut out).await
                            }
                            _ => resolver.forward(&query, Transport::Udp, &mut out).await,
                        }
                        let _ = socket.send_to(&out, from).await;
                    });
                }
            }
        }
        tokio::task::yield_now().await;
    }
}
