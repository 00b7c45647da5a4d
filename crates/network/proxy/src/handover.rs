//! The channel between the supervisor and a worker, which is the worker's stdin.
//!
//! The supervisor sends each listening socket with its name, and then a message without a socket. The worker replies once it is serving,
//! and then sends a heartbeat every second. Closing the channel tells the worker to drain: it stops accepting, and exits after its last
//! connection. This protocol must stay compatible, because a running supervisor starts workers of later releases.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, SocketFlags, SocketType, sockopt,
};

use crate::listener::Listener;

/// The startup timeout of a worker.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the supervisor's and the worker's end of a new channel.
pub(crate) fn channel() -> io::Result<(OwnedFd, OwnedFd)> {
    let (own, theirs) =
        rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    for direction in [sockopt::Timeout::Send, sockopt::Timeout::Recv] {
        sockopt::set_socket_timeout(&own, direction, Some(START_TIMEOUT))?;
    }
    Ok((own, theirs))
}

/// Sends the sockets, and waits until the worker serves them.
pub(crate) fn send(channel: &OwnedFd, listeners: &[Listener]) -> io::Result<()> {
    for listener in listeners {
        let sockets = [listener.socket.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&sockets));
        let name = [IoSlice::new(listener.name.as_bytes())];
        retry_on_intr(|| rustix::net::sendmsg(channel, &name, &mut control, SendFlags::NOSIGNAL))?;
    }
    signal(channel)?;
    if wait(channel)? { Ok(()) } else { Err(io::Error::other("the worker exited during startup")) }
}

/// Receives the sockets.
pub(crate) fn receive(channel: impl AsFd) -> io::Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    loop {
        let mut name = [0; 128];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC;
        let received =
            retry_on_intr(|| rustix::net::recvmsg(&channel, &mut [IoSliceMut::new(&mut name)], &mut control, flags))?;
        let socket = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
            _ => None,
        });
        let Some(socket) = socket else { return Ok(listeners) };
        listeners.push(Listener { name: String::from_utf8_lossy(&name[..received.bytes]).into_owned(), socket });
    }
}

/// Sends a message without a socket, which marks the end of the handover or acknowledges it.
pub(crate) fn signal(channel: impl AsFd) -> io::Result<()> {
    retry_on_intr(|| rustix::net::send(&channel, b".", SendFlags::NOSIGNAL))?;
    Ok(())
}

/// Tells the worker to drain by closing the supervisor's half of the channel. Heartbeats still arrive.
pub(crate) fn request_drain(channel: impl AsFd) {
    // The worker may have exited already.
    let _ = rustix::net::shutdown(channel, rustix::net::Shutdown::Write);
}

/// Sends the supervisor a heartbeat, which shows that the worker's runtime is making progress.
pub(crate) fn send_heartbeat(channel: impl AsFd) {
    // A supervisor that is gone or reads nothing does not need it.
    let _ = rustix::net::send(&channel, b".", SendFlags::NOSIGNAL | SendFlags::DONTWAIT);
}

/// True if the worker has sent a heartbeat since the last call.
pub(crate) fn has_heartbeat(channel: impl AsFd) -> bool {
    let next =
        || rustix::net::recv(&channel, &mut [0_u8; 1], RecvFlags::DONTWAIT).ok().filter(|(length, _)| *length > 0);
    std::iter::from_fn(next).count() > 0
}

/// Waits for a message without a socket. Returns false if the other end was closed.
pub(crate) fn wait(channel: impl AsFd) -> io::Result<bool> {
    Ok(retry_on_intr(|| rustix::io::read(&channel, &mut [0_u8; 1]))? > 0)
}
