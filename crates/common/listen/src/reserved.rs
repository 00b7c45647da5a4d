//! Keeps the port of a daemon from other users while it restarts.
//!
//! systemd holds a socket that is bound to the port, in the unit's [file descriptor store](https://systemd.io/FILE_DESCRIPTOR_STORE).
//! `SO_REUSEPORT` lets only the same user bind beside it. Unlike that of a socket unit, it does not listen. So the clients of a daemon
//! that is down are refused at once and fail over, and they do not start one that was stopped.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;

use sd_notify::NotifyState;
use tokio::net::{TcpListener, TcpSocket};

/// The backlog of [`TcpListener::bind`].
const BACKLOG: u32 = 1_024;

/// Listens on `address`. In a systemd unit with `FileDescriptorStoreMax=`, the port stays reserved until the unit is stopped.
///
/// # Errors
/// The address is in use, or is not this machine's.
pub fn bind_reserved(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = socket(address)?;
    if address.port() != 0 && std::env::var_os("NOTIFY_SOCKET").is_some() {
        reserve(address)?;
        listener.set_reuseport(true)?;
    }
    listener.bind(address)?;
    listener.listen(BACKLOG)
}

fn reserve(address: SocketAddr) -> io::Result<()> {
    // systemd separates names with colons.
    let name = address.to_string().replace(':', "_");
    if sd_notify::listen_fds_with_names()?.any(|(_, stored)| stored == name) {
        return Ok(());
    }
    let placeholder = socket(address)?;
    // It is shared only afterwards, so that this fails if another daemon has the port.
    placeholder.bind(address)?;
    placeholder.set_reuseaddr(false)?;
    placeholder.set_reuseport(true)?;
    // Polling would report an unconnected socket as hung up, and systemd would close it.
    let message = [NotifyState::FdStore, NotifyState::FdName(&name), NotifyState::Custom("FDPOLL=0")];
    if let Err(error) = sd_notify::notify_with_fds(&message, &[placeholder.as_fd()]) {
        tracing::warn!(%error, %address, "cannot reserve the port; another process can take it during a restart");
    }
    Ok(())
}

fn socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // The connections of the previous process may linger.
    socket.set_reuseaddr(true)?;
    Ok(socket)
}
