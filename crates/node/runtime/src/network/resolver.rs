//! The DNS forwarder inside a sandbox. It relays queries to the agent, because `resolv.conf` cannot specify the agent's port.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The address within the sandbox. It is Docker's, which some configurations name.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The maximum number of concurrent queries and connections. Further ones are dropped, and clients retry.
const MAX_CONCURRENT: usize = 64;
/// The timeout for a UDP query or a TCP connection.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum UDP message size, in bytes.
const MAX_MESSAGE_BYTES: usize = 4_096;

/// The settings of the name server in a sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resolver {
    /// The address of the agent's name server.
    pub(crate) upstream: SocketAddr,
    /// The DNS search domains, most specific first.
    pub(crate) search: Vec<String>,
}

impl Resolver {
    /// Returns the text of `/etc/resolv.conf`.
    pub(crate) fn configuration(&self) -> String {
        format!("nameserver {ADDRESS}\nsearch {}\n", self.search.join(" "))
    }

    /// Opens the sockets in the network namespace of the calling thread.
    pub(crate) fn bind() -> io::Result<(std::net::UdpSocket, std::net::TcpListener)> {
        Ok((std::net::UdpSocket::bind((ADDRESS, 53))?, std::net::TcpListener::bind((ADDRESS, 53))?))
    }

    /// Answers the queries that arrive at the sockets, in tasks of the current runtime.
    pub(crate) fn serve(&self, udp: std::net::UdpSocket, tcp: std::net::TcpListener) -> io::Result<()> {
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        tokio::spawn(relay_datagrams(Arc::new(UdpSocket::from_std(udp)?), self.upstream));
        tokio::spawn(relay_connections(TcpListener::from_std(tcp)?, self.upstream));
        Ok(())
    }
}

async fn relay_datagrams(socket: Arc<UdpSocket>, upstream: SocketAddr) {
    let places = Arc::new(Semaphore::new(MAX_CONCURRENT));
    let own: SocketAddr =
        if upstream.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    loop {
        let mut message = vec![0; MAX_MESSAGE_BYTES];
        let Ok((length, client)) = socket.recv_from(&mut message).await else { continue };
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else { continue };
        let socket = Arc::clone(&socket);
        tokio::spawn(timeout(TIMEOUT, async move {
            let _place = place;
            let asking = UdpSocket::bind(own).await?;
            asking.connect(upstream).await?;
            asking.send(&message[..length]).await?;
            let length = asking.recv(&mut message).await?;
            socket.send_to(&message[..length], client).await
        }));
    }
}

async fn relay_connections(listener: TcpListener, upstream: SocketAddr) {
    let places = Arc::new(Semaphore::new(MAX_CONCURRENT));
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        let Ok((mut client, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        tokio::spawn(timeout(TIMEOUT, async move {
            let _place = place;
            tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(upstream).await?).await
        }));
    }
}
