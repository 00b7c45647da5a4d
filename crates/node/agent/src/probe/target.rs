use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use icefield_runtime::launch::LaunchSpec;
use icefield_spec::Name;
use tokio::net::{TcpStream, lookup_host};

use super::CheckFailure;

/// The network endpoint of a health check.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    /// The resolved addresses; never empty.
    addresses: Vec<SocketAddr>,
}

impl Target {
    /// Looks up a port of a replica: at its endpoint, or on this machine if that has an unknown host name.
    ///
    /// The agent's connections pass the mesh firewall, so this accepts only the replica's own TCP ports.
    pub(crate) async fn new(replica: &LaunchSpec, port: &Name) -> Result<Self, CheckFailure> {
        match replica.endpoint(port) {
            Some((host, number)) if !replica.udp_ports.contains(port) => Ok(Self::at(&host, number).await),
            _ => Err(CheckFailure::NoPort(port.clone())),
        }
    }

    async fn at(address: &str, number: u16) -> Self {
        if let Ok(address) = address.parse() {
            return SocketAddr::new(address, number).into();
        }
        let found: Vec<SocketAddr> = match lookup_host((address, number)).await {
            Ok(found) => found.collect(),
            Err(_) => Vec::new(),
        };
        if found.is_empty() { SocketAddr::from(([127, 0, 0, 1], number)).into() } else { Self { addresses: found } }
    }

    /// Tries each address in turn. On a dual-stack host, a process may listen on only one address family.
    pub(crate) async fn connect(&self) -> Result<TcpStream, CheckFailure> {
        let connected = TcpStream::connect(&self.addresses[..]).await;
        connected.map_err(|source| CheckFailure::Connect { target: self.clone(), source })
    }

    /// Returns the loopback address on which the port is open, if it is closed on the target's own address.
    pub(super) async fn loopback_listener(&self) -> Option<IpAddr> {
        let port = self.addresses.iter().find(|address| !address.ip().is_loopback())?.port();
        let loopback = [SocketAddr::from((Ipv4Addr::LOCALHOST, port)), SocketAddr::from((Ipv6Addr::LOCALHOST, port))];
        let listener = TcpStream::connect(&loopback[..]).await.ok()?.peer_addr().ok()?;
        // The program may have begun to listen on all addresses since the check failed.
        self.connect().await.is_err().then_some(listener.ip())
    }

    /// Checks that a connection through a port forwarder stays open. The forwarder accepts every connection, and closes it if the replica
    /// is not listening.
    ///
    /// A busy guest refuses late, so this waits for a quarter of the check's time `limit`, and at least for 200 ms.
    pub(super) async fn check_forwarded(&self, connection: &TcpStream, limit: Duration) -> Result<(), CheckFailure> {
        let time_limit = (limit / 4).max(Duration::from_millis(200));
        match tokio::time::timeout(time_limit, connection.peek(&mut [0])).await {
            Ok(Ok(0) | Err(_)) => Err(CheckFailure::Connect {
                target: self.clone(),
                source: std::io::ErrorKind::ConnectionRefused.into(),
            }),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }
}

impl From<SocketAddr> for Target {
    fn from(address: SocketAddr) -> Self {
        Self { addresses: vec![address] }
    }
}

/// Formats the first address as in a URL.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.addresses.iter().take(1).try_for_each(|address| address.fmt(f))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn each_address_of_a_host_is_tried() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let both = ["[::1]:1".parse().unwrap(), SocketAddr::from(([127, 0, 0, 1], port))];
        assert!(Target { addresses: both.into() }.connect().await.is_ok());
        assert_eq!(Target::from(both[0]).to_string(), "[::1]:1");
    }
}
