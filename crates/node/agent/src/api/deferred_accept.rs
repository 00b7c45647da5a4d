//! Keeps bare TCP handshakes from waking the agent.

use std::io;
use std::os::fd::AsRawFd as _;

use tokio::net::TcpListener;

/// Has the kernel hold back each new connection until its first bytes come, or for about a second (`TCP_DEFER_ACCEPT`).
///
/// A peer probes this machine with a TCP handshake five times a second. Without this, each probe would wake the agent.
#[expect(unsafe_code, reason = "neither rustix nor socket2 has this option")]
pub(crate) fn defer_accept(listener: &TcpListener) -> io::Result<()> {
    let socket = listener.as_raw_fd();
    let seconds: libc::c_int = 1;
    let size = size_of_val(&seconds) as libc::socklen_t;
    // SAFETY: the call reads `size` bytes of `seconds`, and keeps no pointer.
    match unsafe {
        libc::setsockopt(socket, libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, (&raw const seconds).cast(), size)
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use icefield_api::Reach;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn a_handshake_is_answered_but_only_a_request_is_accepted() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        defer_accept(&listener).unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(icefield_client::reach(&address.to_string(), Duration::from_secs(30)).await, Reach::Reachable);
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"GET").await.unwrap();
        assert_eq!(listener.accept().await.unwrap().1, client.local_addr().unwrap());
    }
}
