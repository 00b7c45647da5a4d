use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;

use rustix::net::sockopt::{set_socket_reuseaddr, set_socket_reuseport};
use rustix::net::{AddressFamily, Shutdown, SocketFlags, SocketType, bind, listen as listen_to, shutdown, socket_with};
use tokio::net::{TcpListener, TcpSocket};

/// A port of 127.0.0.1 on which no other user of this machine can listen, not even while the server is down.
///
/// Another program on that port would receive the cluster's token, and could tell the agents what to run. The socket is bound
/// but does not listen, so connections are refused at once while the server is down.
#[derive(Debug)]
pub(super) struct ReservedPort {
    _socket: OwnedFd,
}

impl ReservedPort {
    /// Reserves the port.
    ///
    /// # Errors
    /// Another program listens on the port, or has reserved it.
    pub(super) fn take(port: u16) -> io::Result<Self> {
        let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        // Connections of an earlier server may still be closing.
        set_socket_reuseaddr(&socket, true)?;
        bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))?;
        // Newer kernels notice only now that another program has reserved the port. Shut down, the socket stays bound.
        listen_to(&socket, 1)?;
        shutdown(&socket, Shutdown::Both)?;
        // From now on, Linux lets other sockets bind to the port only if they have SO_REUSEPORT and belong to the same user.
        set_socket_reuseaddr(&socket, false)?;
        set_socket_reuseport(&socket, true)?;
        Ok(Self { _socket: socket })
    }
}

/// Listens on a port that this user may have reserved.
///
/// # Errors
/// Another program uses the address.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    const BACKLOG: u32 = 1_024;
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn a_reserved_port_is_for_the_servers_of_its_user() {
        // Another test may get a free port first.
        let mut free = (0..100).map(|_| TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port());
        let (port, _reserved) = free.find_map(|port| Some((port, ReservedPort::take(port).ok()?))).unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        assert!(ReservedPort::take(port).is_err(), "another cluster");
        for _ in 0..2 {
            assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
            // Most programs listen like this.
            assert!(TcpListener::bind(address).is_err());
            let server = listen(address).unwrap();
            TcpStream::connect(address).unwrap();
            drop(server);
        }
    }
}
