//! The addresses of the host on which a replica's ports are reachable.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
use serde::{Deserialize, Serialize};

use super::resolver::DNS_PORT;

/// The length of the accept queue. The kernel caps it at `net.core.somaxconn`.
const BACKLOG: i32 = 4_096;

/// A declared port of a replica with its own address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PortMapping {
    /// The number that is reserved on the node.
    pub(super) host: u16,
    /// The number at the replica's address.
    pub(super) inner: u16,
    pub(super) transports: Vec<Transport>,
    pub(super) exposure: Exposure,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Transport {
    Tcp,
    Udp,
}

/// The clients outside the cluster network that a port is published to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Exposure {
    Private,
    Loopback,
    Public,
}

impl PortMapping {
    /// Returns the addresses to listen on, on the node with the address `node`.
    pub(super) fn addresses(&self, node: IpAddr, is_user_mode: bool) -> Vec<IpAddr> {
        let localhost = IpAddr::from(Ipv4Addr::LOCALHOST);
        let mut addresses = match (self.exposure, is_user_mode) {
            (Exposure::Private, false) => Vec::new(),
            (Exposure::Private, true) => vec![node],
            (Exposure::Loopback, true) if node.is_loopback() => vec![node, localhost],
            (Exposure::Loopback, _) => vec![localhost],
            (Exposure::Public, true) => vec![node, localhost, Ipv6Addr::LOCALHOST.into()],
            // Most hosts have a stub resolver on a loopback address, which a wildcard would collide with.
            (Exposure::Public, false) if self.host == DNS_PORT => vec![node],
            (Exposure::Public, false) => vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()],
        };
        addresses.sort();
        addresses.dedup();
        addresses
    }
}

/// One socket of the port proxy.
#[derive(Debug, Clone, Copy)]
pub(super) struct Forward {
    pub(super) transport: Transport,
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
}

impl Forward {
    /// Opens the non-blocking socket. Returns `None` for an IPv6 wildcard or loopback address on a machine without IPv6.
    pub(super) fn bind(&self) -> io::Result<Option<OwnedFd>> {
        let address = self.from.ip();
        let is_optional = address == Ipv6Addr::UNSPECIFIED || address == Ipv6Addr::LOCALHOST;
        let reason = match self.open_socket() {
            Ok(socket) => return Ok(Some(socket)),
            Err(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL) if is_optional => return Ok(None),
            Err(Errno::ADDRINUSE) => "it is in use; stop the other program, or publish another port".to_owned(),
            Err(Errno::ACCESS) => format!(
                "it is a privileged port; publish another one, or run `sudo sysctl net.ipv4.ip_unprivileged_port_start={}`",
                self.from.port()
            ),
            Err(error) => error.to_string(),
        };
        Err(io::Error::other(format!("cannot listen on {self}: {reason}")))
    }

    fn open_socket(&self) -> Result<OwnedFd, Errno> {
        let is_tcp = self.transport == Transport::Tcp;
        let family = if self.from.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let kind = if is_tcp { SocketType::STREAM } else { SocketType::DGRAM };
        let socket = socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
        if self.from.is_ipv6() {
            sockopt::set_ipv6_v6only(&socket, true)?;
        }
        // For TCP, this ignores the closed connections of the previous run. For UDP, it would let other programs share the port.
        sockopt::set_socket_reuseaddr(&socket, is_tcp)?;
        bind(&socket, &self.from)?;
        if is_tcp {
            listen(&socket, BACKLOG)?;
        }
        Ok(socket)
    }
}

/// Formats the listening address, such as `127.0.0.1:53/udp`.
impl fmt::Display for Forward {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.transport {
            Transport::Tcp => write!(f, "{}", self.from),
            Transport::Udp => write!(f, "{}/udp", self.from),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(exposure: Exposure, host: u16, node: &str, is_user_mode: bool) -> String {
        let mapping = PortMapping { host, inner: 80, transports: vec![Transport::Tcp], exposure };
        format!("{:?}", mapping.addresses(node.parse().unwrap(), is_user_mode))
    }

    #[test]
    fn host_mode_listens_only_for_published_ports() {
        assert_eq!(addresses(Exposure::Private, 20_000, "192.0.2.1", false), "[]");
        assert_eq!(addresses(Exposure::Public, 80, "192.0.2.1", false), "[0.0.0.0, ::]");
        assert_eq!(addresses(Exposure::Public, 53, "192.0.2.1", false), "[192.0.2.1]");
    }

    #[test]
    fn a_port_that_is_published_on_loopback_stays_there() {
        assert_eq!(addresses(Exposure::Loopback, 80, "192.0.2.1", false), "[127.0.0.1]");
        assert_eq!(addresses(Exposure::Loopback, 80, "192.0.2.1", true), "[127.0.0.1]");
        assert_eq!(addresses(Exposure::Loopback, 80, "127.0.0.1", true), "[127.0.0.1]");
        assert_eq!(addresses(Exposure::Loopback, 80, "127.3.4.5", true), "[127.0.0.1, 127.3.4.5]");
    }
}
