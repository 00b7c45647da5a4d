//! The connection between two proxies: TLS 1.3 with a certificate on both sides, one byte from the called side, and then the bytes of
//! the programs.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::Identity;
use super::traffic::CountedSocket;
use crate::read_to_end::ReadToEnd;
use crate::replica::Replica;

/// The longest time from the connection to that byte.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The values of that byte. Without it, a caller could not know if a replica has seen its request.
pub(super) const CONNECTED: u8 = 0;
pub(super) const DENIED: u8 = 1;
pub(super) const UNREACHABLE: u8 = 2;

/// The reason why there is no connection to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotConnected {
    /// No rule allows the call, so another replica would refuse it, too.
    Denied,
    Unreachable,
}

/// Connects to a replica as `caller`. If the replica cannot be reached, it is ejected.
pub(crate) async fn open_tunnel(
    replica: &Replica,
    caller: &Identity,
) -> Result<TlsStream<CountedSocket>, NotConnected> {
    let service = replica.tunnel.as_ref().ok_or(NotConnected::Unreachable)?;
    let name = icefield_pki::port_name(service, replica.address.port()).ok_or(NotConnected::Unreachable)?;
    let was_ejected = replica.is_ejected();
    let _turn = replica.handshakes.acquire().await;
    if replica.is_ejected() && !was_ejected {
        return Err(NotConnected::Unreachable);
    }
    let socket = replica.connect().await.map_err(|_| NotConnected::Unreachable)?;
    let socket = CountedSocket::new(socket, &caller.name, service);
    let handshake = async {
        let mut stream = TlsConnector::from(Arc::clone(&caller.client)).connect(name, socket).await?;
        Ok::<_, io::Error>((stream.read_u8().await?, stream))
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok((CONNECTED, stream)) => return Ok(stream),
        Ok((DENIED, _)) => return Err(NotConnected::Denied),
        Ok(_) => replica.eject(&"unreachable from the mesh proxy on its node"),
        Err(error) => replica.eject(&error),
    }
    Err(NotConnected::Unreachable)
}

/// Passes bytes between a program and a tunnel, until both have ended their halves or `until` returns.
pub(super) async fn relay(
    program: &mut TcpStream,
    tunnel: &mut (impl AsyncRead + AsyncWrite + Unpin),
    until: impl Future<Output = ()>,
) {
    // This comes first, so that it also holds if the proxy is killed.
    reset(program);
    let mut patient = ReadToEnd::new(&mut *program);
    let is_complete = tokio::select! {
        biased;
        copied = tokio::io::copy_bidirectional(&mut patient, tunnel) => copied.is_ok() && !patient.has_failed(),
        () = until => false,
    };
    if is_complete {
        let _ = sockopt::set_socket_linger(program, None);
    }
}

/// Makes the end of a connection an error for the program, which must not take a part of the bytes for all.
pub(super) fn reset(socket: &TcpStream) {
    let _ = sockopt::set_socket_linger(socket, Some(Duration::ZERO));
}

/// Lets the other end of a socket pause its reading for as long as it likes, as it could without the mesh.
pub(super) fn allow_backpressure(socket: &TcpStream) {
    let _ = sockopt::set_tcp_user_timeout(socket, 0);
}
