//! TCP connections from many addresses, for tests of connection limits.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::WAIT_TIMEOUT;

/// Connects to `target` from the loopback address `127.1.0.HOST`.
pub(crate) fn connect_from(host: u8, target: &str) -> TcpStream {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let socket = rustix::net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).unwrap();
    rustix::net::bind(&socket, &SocketAddr::from((Ipv4Addr::new(127, 1, 0, host), 0))).unwrap();
    rustix::net::connect(&socket, &target.parse::<SocketAddr>().unwrap()).unwrap();
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

/// Discards what has arrived, and returns true if the peer has closed the connection.
pub(crate) fn is_closed(stream: &TcpStream) -> bool {
    loop {
        match rustix::net::recv(stream, &mut [0; 4_096], RecvFlags::DONTWAIT) {
            Ok((0, _)) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() != ErrorKind::WouldBlock,
        }
    }
}
