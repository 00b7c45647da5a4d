//! Establishes the full mesh of connections, in *attempts*.
//!
//! 1. Every replica connects to replica 0, and waits.
//! 2. Once all have connected, replica 0 responds with a random attempt ID.
//! 3. Every replica connects to the lower ranks with this ID, and notifies replica 0 once it is fully connected.
//!
//! After any failure, a replica closes all its connections and returns to step 1. A replica that waits there closes nothing, so
//! one failure costs one attempt, and the replicas cannot keep interrupting each other.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::arrivals::{HANDSHAKE_TIMEOUT, IncomingConnections, Stream, configure};
use super::peers::{self, Peer};
use super::{Gang, Links};

/// The placeholder attempt ID, used until replica 0 assigns one.
const NO_ATTEMPT: u64 = 0;

/// The timeout for step 3.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The delay before retrying a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Accepts and opens a replica's peer connections.
#[derive(Debug)]
pub(crate) struct Network {
    gang: Gang,
    arrivals: Arc<IncomingConnections>,
}

impl Network {
    /// Starts to accept connections, on the current runtime.
    pub(crate) async fn listen(gang: Gang) -> io::Result<Self> {
        let listener = TcpListener::bind((gang.listen.0.as_str(), gang.listen.1)).await?;
        let arrivals = Arc::new(IncomingConnections::default());
        tokio::spawn(Arc::clone(&arrivals).accept(listener, gang.key.acceptor.clone(), gang.size));
        Ok(Self { gang, arrivals })
    }

    /// Waits until this replica is connected to all others.
    pub(crate) async fn connect(&self) -> Links {
        let Gang { rank, size, node, endpoints, .. } = &self.gang;
        let mut last_error = String::new();
        loop {
            let peers = peers::all(endpoints, *size).await;
            let attempt = tokio::select! {
                streams = self.attempt(&peers) => streams,
                moved = peers::moved(endpoints, &peers) => Err(moved),
            };
            match attempt {
                Ok(streams) => {
                    let endpoints = endpoints.clone();
                    return Links::new(*rank, node, streams, async move { peers::moved(&endpoints, &peers).await });
                }
                Err(fault) if fault.to_string() == last_error => {}
                Err(fault) => {
                    last_error = fault.to_string();
                    tracing::info!(%fault, "the replicas are not connected yet");
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the connections to all other replicas, by rank.
    async fn attempt(&self, peers: &[Peer]) -> io::Result<Vec<Stream>> {
        let Gang { rank, size, .. } = self.gang;
        if rank == 0 {
            let mut streams = self.arrivals.take(1..size, NO_ATTEMPT).await;
            let attempt = random_attempt()?;
            let start = async |stream: &mut Stream| {
                stream.write_u64(attempt).await?;
                stream.flush().await?;
                stream.read_u8().await
            };
            tokio::time::timeout(CONNECT_TIMEOUT, try_join_all(streams.iter_mut().map(start))).await??;
            return Ok(streams);
        }
        let mut first = self.call(&peers[0], NO_ATTEMPT).await?;
        let attempt = first.read_u64().await?;
        let others = async {
            let lower = try_join_all(peers[1..rank].iter().map(|peer| self.call(peer, attempt))).await?;
            io::Result::Ok((lower, self.arrivals.take(rank + 1..size, attempt).await))
        };
        let (lower, higher) = tokio::select! {
            others = others => others?,
            // Replica 0 sends nothing until all are ready, so this is the end of its connection.
            _ = first.read_u8() => return Err(io::Error::other("replica 0 aborted this attempt")),
        };
        first.write_u8(1).await?;
        first.flush().await?;
        Ok([first].into_iter().chain(lower).chain(higher).collect())
    }

    async fn call(&self, peer: &Peer, attempt: u64) -> io::Result<Stream> {
        let key = &self.gang.key;
        let call = async {
            let socket = TcpStream::connect((peer.address.as_str(), peer.port())).await?;
            configure(&socket)?;
            let mut stream = Stream::from(key.connector.connect(key.name.clone(), socket).await?);
            stream.write_u32(self.gang.rank as u32).await?;
            stream.write_u64(attempt).await?;
            stream.flush().await?;
            Ok(stream)
        };
        tokio::time::timeout(HANDSHAKE_TIMEOUT, call).await?
    }
}

#[expect(deprecated, reason = "see `icefield_pki::provider`")]
fn random_attempt() -> io::Result<u64> {
    let mut bytes = [0; 8];
    rustls::crypto::ring::default_provider()
        .secure_random
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("cannot generate random bytes"))?;
    Ok(u64::from_ne_bytes(bytes).max(NO_ATTEMPT + 1))
}
