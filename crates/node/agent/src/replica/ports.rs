use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use icefield_spec::{Name, Port};
use procfs::net::TcpState;
use procfs::process::{FDTarget, Process, all_processes};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};

/// Returns the first of `ports` that somebody already uses at `address`, with the type of its sockets. `declared` tells which
/// of them are for UDP alone; the others are tried for TCP.
///
/// Other errors are ignored: if the address is not this machine's, or the port needs a privilege, the program itself reports that.
pub(super) fn first_port_in_use(
    address: &str,
    ports: &BTreeMap<Name, u16>,
    declared: &BTreeMap<Name, Port>,
) -> Option<(u16, SocketType)> {
    let address = address.parse().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    ports.iter().find_map(|(name, port)| {
        let is_udp = matches!(declared.get(name), Some(Port::Udp(_)));
        let kind = if is_udp { SocketType::DGRAM } else { SocketType::STREAM };
        (try_bind(SocketAddr::new(address, *port), kind) == Err(Errno::ADDRINUSE)).then_some((*port, kind))
    })
}

/// Returns the bound ports of this machine from `first` upwards.
pub(crate) fn used_ports_from(first: u16) -> BTreeSet<u16> {
    used_addresses().map(|address| address.port()).filter(|port| *port >= first).collect()
}

/// Returns the TCP and UDP addresses that are bound on this machine.
pub(crate) fn used_addresses() -> impl Iterator<Item = SocketAddr> {
    let udp = [procfs::net::udp(), procfs::net::udp6()].into_iter().flatten().flatten();
    // A connected socket is a client, and only receives replies.
    let receiving = udp.filter(|socket| socket.remote_address.port() == 0).map(|socket| socket.local_address);
    listening_addresses().chain(receiving)
}

/// Returns the addresses of all listening TCP sockets on this host.
pub(crate) fn listening_addresses() -> impl Iterator<Item = SocketAddr> {
    let tcp = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
    tcp.filter(|socket| socket.state == TcpState::Listen).map(|socket| socket.local_address)
}

/// A process that has bound a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PortUser {
    pid: u32,
    /// The process name.
    name: String,
}

impl PortUser {
    /// Finds the process that has bound `port` with a socket of type `kind`. Returns `None` if it is not visible to this user.
    pub(super) fn find(port: u16, kind: SocketType) -> Option<Self> {
        let inode = if kind == SocketType::DGRAM {
            let mut sockets = [procfs::net::udp(), procfs::net::udp6()].into_iter().flatten().flatten();
            sockets.find(|socket| socket.local_address.port() == port)?.inode
        } else {
            let sockets = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
            let mut listening = sockets.filter(|socket| socket.state == TcpState::Listen);
            listening.find(|socket| socket.local_address.port() == port)?.inode
        };
        let has_it = |process: &Process| {
            let files = process.fd().into_iter().flatten().flatten();
            files.into_iter().any(|file| matches!(file.target, FDTarget::Socket(socket) if socket == inode))
        };
        let process = all_processes().ok()?.flatten().find(has_it)?;
        Some(Self { pid: process.pid.unsigned_abs(), name: process.stat().ok()?.comm })
    }
}

impl fmt::Display for PortUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (PID {})", self.name, self.pid)
    }
}

/// Binds a socket without listening, so that no client can mistake it for the program.
fn try_bind(address: SocketAddr, kind: SocketType) -> Result<(), Errno> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
    if kind == SocketType::STREAM {
        // Connections of the program's last run that linger in TIME_WAIT must not count. For UDP, the option would let
        // two programs share the port.
        sockopt::set_socket_reuseaddr(&socket, true)?;
    }
    bind(&socket, &address)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};
    use std::thread;
    use std::time::{Duration, Instant};

    use icefield_lab::reserve_port;

    use super::*;

    #[test]
    fn a_port_is_in_use_until_its_listener_closes() {
        for (listen, ask) in [("127.0.0.1", "127.0.0.1"), ("0.0.0.0", "127.0.0.1"), ("127.0.0.1", "no-such-host")] {
            // Once the listener has ended, no other test may get the port.
            let port = reserve_port().unwrap().port();
            let listener = TcpListener::bind((listen, port)).unwrap();
            let ports = BTreeMap::from([(Name::new("http").unwrap(), port)]);
            assert_eq!(
                first_port_in_use(ask, &ports, &BTreeMap::new()),
                Some((port, SocketType::STREAM)),
                "{listen} {ask}"
            );
            assert!(used_ports_from(port).contains(&port) && !used_ports_from(port + 1).contains(&port));
            drop(listener);
            // A process that another test is starting has a copy of the socket until it runs its program.
            let deadline = Instant::now() + Duration::from_secs(10);
            while first_port_in_use(ask, &ports, &BTreeMap::new()).is_some() {
                assert!(Instant::now() < deadline, "{listen} {ask}");
                thread::sleep(Duration::from_millis(10));
            }
        }
    }

    #[test]
    fn a_port_is_in_use_only_for_the_protocol_of_its_socket() {
        // The kernel gives out the ports of TCP and UDP separately. So the number is reserved, or another test could get it for TCP.
        let socket = (0..100).find_map(|_| UdpSocket::bind(reserve_port().unwrap()).ok()).unwrap();
        let port = socket.local_addr().unwrap().port();
        let dns = Name::new("dns").unwrap();
        let ports = BTreeMap::from([(dns.clone(), port)]);
        let in_use = |kind| first_port_in_use("127.0.0.1", &ports, &BTreeMap::from([(dns.clone(), kind)]));
        assert_eq!((in_use(Port::Udp(port)), in_use(Port::Tcp(port))), (Some((port, SocketType::DGRAM)), None));
    }
}
