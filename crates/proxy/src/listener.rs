//! Listening sockets.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::str::FromStr;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

/// The most connections that wait to be accepted, for example while a worker starts.
const BACKLOG: i32 = 4_096;

/// A port of a proxy, written like `https=443/tcp`.
#[derive(Debug, Clone)]
pub struct ListeningPort {
    pub(crate) name: String,
    number: u16,
    is_udp: bool,
}

/// The error for a text that is not a [`ListeningPort`].
#[derive(Debug, thiserror::Error)]
#[error("a port is written like https=443/tcp")]
pub struct InvalidPort;

/// A bound socket with the name of its port.
pub(crate) struct Listener {
    pub(crate) name: String,
    pub(crate) socket: OwnedFd,
}

impl FromStr for ListeningPort {
    type Err = InvalidPort;

    fn from_str(text: &str) -> Result<Self, InvalidPort> {
        let (name, port) = text.split_once('=').ok_or(InvalidPort)?;
        let Some((number, protocol @ ("tcp" | "udp"))) = port.split_once('/') else { return Err(InvalidPort) };
        Ok(Self { name: name.into(), number: number.parse().map_err(|_| InvalidPort)?, is_udp: protocol == "udp" })
    }
}

impl ListeningPort {
    /// Listens on one address, or on all of the machine.
    pub(crate) fn bind(&self, address: Option<IpAddr>) -> io::Result<Listener> {
        let socket = match self.socket(address.unwrap_or(Ipv6Addr::UNSPECIFIED.into()), false) {
            Err(Errno::AFNOSUPPORT) if address.is_none() => self.socket(Ipv4Addr::UNSPECIFIED.into(), false),
            socket => socket,
        };
        let socket =
            socket.map_err(|error| io::Error::other(format!("cannot listen on port {}: {error}", self.number)))?;
        Ok(Listener { name: self.name.clone(), socket })
    }

    /// Listens for TCP at an address that the next worker can listen at, too, before this one has ended.
    pub(crate) fn shared(address: SocketAddr) -> Result<OwnedFd, Errno> {
        Self { name: String::new(), number: address.port(), is_udp: false }.socket(address.ip(), true)
    }

    fn socket(&self, address: IpAddr, is_shared: bool) -> Result<OwnedFd, Errno> {
        let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
        let kind = if self.is_udp { SocketType::DGRAM } else { SocketType::STREAM };
        let socket = rustix::net::socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
        if address.is_ipv6() {
            sockopt::set_ipv6_v6only(&socket, false)?;
        }
        if !self.is_udp {
            sockopt::set_socket_reuseaddr(&socket, true)?;
            sockopt::set_socket_reuseport(&socket, is_shared)?;
            // Accepted connections inherit the options.
            tune(&socket)?;
        }
        rustix::net::bind(&socket, &SocketAddr::new(address, self.number))?;
        if !self.is_udp {
            rustix::net::listen(&socket, BACKLOG)?;
        }
        Ok(socket)
    }
}

/// Makes a TCP socket send at once, and end within a minute if its peer is gone or reads nothing.
pub(crate) fn tune(socket: impl std::os::fd::AsFd) -> Result<(), Errno> {
    let pause = std::time::Duration::from_secs(15);
    sockopt::set_tcp_nodelay(&socket, true)?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, pause)?;
    sockopt::set_tcp_keepintvl(&socket, pause)?;
    sockopt::set_tcp_user_timeout(&socket, 60_000)
}
