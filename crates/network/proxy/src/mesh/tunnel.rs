//! The tunnel between two proxies: mTLS (TLS 1.3), one status byte from the server side, and then the application's bytes.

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

/// The timeout from connecting until the status byte arrives.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The values of the status byte. Without it, a caller could not know whether a replica has seen its request.
pub(super) const CONNECTED: u8 = 0;
pub(super) const DENIED: u8 = 1;
pub(super) const UNREACHABLE: u8 = 2;

/// An error connecting to a replica.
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
    let _handshake_permit = replica.handshakes.acquire().await;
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

/// Copies bytes between an application and a tunnel, until both directions are closed or `until` completes.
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
        // This fails only for a connection that is gone.
        let _ = sockopt::set_socket_linger(program, None);
    }
}

/// Makes closing the socket send a TCP reset, so that the application cannot mistake a truncated stream for a complete one.
pub(super) fn reset(socket: &TcpStream) {
    // This fails only for a connection that is gone.
    let _ = sockopt::set_socket_linger(socket, Some(Duration::ZERO));
}
