//! Listening sockets.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::str::FromStr;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

/// The listen backlog, which holds connections while a worker starts, for example.
pub(crate) const BACKLOG: u16 = 4_096;

/// A port of a proxy, written like `https=443/tcp`.
#[derive(Debug, Clone)]
pub struct ListeningPort {
    pub(crate) name: String,
    number: u16,
    is_udp: bool,
}

/// The error for a string that is not a [`ListeningPort`].
#[derive(Debug, thiserror::Error)]
#[error("invalid port: expected NAME=NUMBER/PROTOCOL, such as https=443/tcp")]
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
    /// Listens on `address`, or on the wildcard address.
    pub(crate) fn bind(&self, address: Option<IpAddr>) -> io::Result<Listener> {
        let socket = match self.socket(address.unwrap_or(Ipv6Addr::UNSPECIFIED.into()), false) {
            Err(Errno::AFNOSUPPORT) if address.is_none() => self.socket(Ipv4Addr::UNSPECIFIED.into(), false),
            socket => socket,
        };
        let socket =
            socket.map_err(|error| io::Error::other(format!("cannot listen on port {}: {error}", self.number)))?;
        Ok(Listener { name: self.name.clone(), socket })
    }

    /// Listens for TCP with `SO_REUSEPORT`, so that the next worker can bind the address before this one exits. From then on, the next
    /// worker gets all new connections.
    pub(crate) fn shared(address: SocketAddr) -> Result<OwnedFd, Errno> {
        let socket = Self { name: String::new(), number: address.port(), is_udp: false }.socket(address.ip(), true)?;
        prefer_second(&socket);
        Ok(socket)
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
            set_tcp_options(&socket)?;
        }
        rustix::net::bind(&socket, &SocketAddr::new(address, self.number))?;
        if !self.is_udp {
            rustix::net::listen(&socket, BACKLOG.into())?;
        }
        Ok(socket)
    }
}

/// Steers all new connections to the second socket in the `SO_REUSEPORT` group, if there is one; see `SO_ATTACH_REUSEPORT_CBPF` in
/// socket(7). The first can then drain its accept queue and close without resetting connections.
#[expect(unsafe_code, reason = "neither rustix nor socket2 has this option")]
fn prefer_second(socket: &OwnedFd) {
    let mut return_one = libc::sock_filter { code: (libc::BPF_RET | libc::BPF_K) as u16, jt: 0, jf: 0, k: 1 };
    let program = libc::sock_fprog { len: 1, filter: &raw mut return_one };
    let size = size_of_val(&program) as libc::socklen_t;
    // A kernel that refuses this still leads each connection to one of the two.
    // SAFETY: the call reads `size` bytes of `program` and the one instruction that it points to, and keeps no pointer.
    unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_REUSEPORT_CBPF,
            (&raw const program).cast(),
            size,
        );
    }
}

/// Sets `TCP_NODELAY`, and timeouts that close the connection within a minute if the peer is gone or stops reading.
pub(crate) fn set_tcp_options(socket: impl std::os::fd::AsFd) -> Result<(), Errno> {
    let pause = std::time::Duration::from_secs(15);
    sockopt::set_tcp_nodelay(&socket, true)?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, pause)?;
    sockopt::set_tcp_keepintvl(&socket, pause)?;
    sockopt::set_tcp_user_timeout(&socket, 60_000)
}

/// Lets the peer stop reading indefinitely, as it could without a proxy.
pub(crate) fn allow_backpressure(socket: &tokio::net::TcpStream) {
    // This fails only for a connection that is gone.
    let _ = sockopt::set_tcp_user_timeout(socket, 0);
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// Opens twenty connections, and returns how many of them each listener gets.
    fn shares<const N: usize>(listeners: [&TcpListener; N]) -> [usize; N] {
        let _open = [0; 20].map(|_| TcpStream::connect(listeners[0].local_addr().unwrap()).unwrap());
        let mut shares = [0; N];
        let start = std::time::Instant::now();
        while shares.iter().sum::<usize>() < 20 && start.elapsed().as_secs() < 30 {
            for (share, listener) in shares.iter_mut().zip(listeners) {
                *share += usize::from(listener.accept().is_ok());
            }
        }
        shares
    }

    #[test]
    fn the_next_worker_gets_all_new_connections_at_a_shared_address() {
        let listen = |address| TcpListener::from(ListeningPort::shared(address).unwrap());
        let mut current = listen((Ipv4Addr::LOCALHOST, 0).into());
        for _ in 0..3 {
            assert_eq!(shares([&current]), [20]);
            let next = listen(current.local_addr().unwrap());
            assert_eq!(shares([&current, &next]), [0, 20]);
            current = next;
        }
    }
}
