use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;

use parking_lot::Mutex;
use rustix::net::sockopt::set_socket_reuseaddr;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with};

/// The sockets that hold the reserved ports.
static RESERVED: Mutex<Vec<OwnedFd>> = Mutex::new(Vec::new());

/// Reserves a TCP port on all IPv4 addresses of this machine until this process ends, and returns its address at 127.0.0.1.
/// This is for a server whose port must be known before it starts, or that starts more than once.
///
/// The port stays bound to a socket that does not listen. So the kernel gives it neither to a connection nor to a program
/// that asks for port 0, and refuses connections while no server runs. A server can listen there with `SO_REUSEADDR`, which
/// nearly all set.
///
/// # Errors
/// No port or no file descriptor is left.
pub fn reserve_port() -> io::Result<SocketAddr> {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))?;
    let bound = SocketAddr::try_from(getsockname(&socket)?)?;
    RESERVED.lock().push(socket);
    Ok((Ipv4Addr::LOCALHOST, bound.port()).into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_reserved_port_is_given_to_nobody_else_at_any_address() {
        let reserved: BTreeSet<u16> = (0..100).map(|_| reserve_port().unwrap().port()).collect();
        assert_eq!(reserved.len(), 100);
        for host in ["127.0.0.1", "127.77.0.1"] {
            // If the ports were only free, about 70 of these would get one of them.
            for _ in 0..5_000 {
                let other = TcpListener::bind((host, 0)).unwrap().local_addr().unwrap();
                assert!(!reserved.contains(&other.port()), "{other}");
            }
        }
    }

    #[test]
    fn a_server_can_rebind_a_reserved_port() {
        let address = reserve_port().unwrap();
        for _ in 0..2 {
            assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
            let _server = TcpListener::bind(address).unwrap();
            TcpStream::connect(address).unwrap();
        }
    }
}
