//! The Unix socket for the system sshd. Its forced command reports the authenticated key and passes its stdin, stdout and stderr. The
//! command's account therefore needs no permissions, but anyone with access to the socket can impersonate any user.

use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{GitCredential, SshKey};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::{UnixListener, UnixStream};

use super::Endpoint;
use crate::Task;

/// The maximum size of a request, in bytes.
const MAX_REQUEST_SIZE: u64 = 64 << 10;

#[derive(Debug, Serialize, Deserialize)]
struct SocketRequest {
    key: SshKey,
    /// The command and the value of `GIT_PROTOCOL`; `None` only asks if the key is known.
    command: Option<(String, String)>,
}

/// Runs a command for the owner of `key` with this process's stdin, stdout and stderr, and returns its exit code. `command` has the
/// client's command and its value of `GIT_PROTOCOL`. Without one, the code is 0 if the key is known.
///
/// # Errors
/// The endpoint is unreachable.
pub fn call_socket(socket: &Path, key: SshKey, command: Option<(String, String)>) -> io::Result<u8> {
    let mut stream = std::os::unix::net::UnixStream::connect(socket)?;
    let input = io::stdin();
    let output = io::stdout();
    let errors = io::stderr();
    let files = [input.as_fd(), output.as_fd(), errors.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    rustix::net::sendmsg(&stream, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    stream.write_all(&serde_json::to_vec(&SocketRequest { key, command })?)?;
    stream.shutdown(std::net::Shutdown::Write)?;
    let mut code = [0];
    stream.read_exact(&mut code).map(|()| code[0])
}

/// Serves the socket until the future is dropped.
pub async fn serve_socket(endpoint: Arc<Endpoint>, listener: UnixListener) {
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            // Back off: the process is out of file descriptors.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let endpoint = Arc::clone(&endpoint);
        tokio::spawn(async move {
            let code = handle_request(&endpoint, &mut stream).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "sshd request failed");
                1
            });
            // The forced command may have been killed.
            let _ = stream.write_all(&[code]).await;
        });
    }
}

async fn handle_request(endpoint: &Endpoint, stream: &mut UnixStream) -> io::Result<u8> {
    let (files, SocketRequest { key, command }) = tokio::time::timeout(Duration::from_secs(10), read(stream)).await??;
    let Some(principal) = endpoint.identify(GitCredential::SshKey(key)).await.map_err(io::Error::other)? else {
        return Ok(1);
    };
    let Some((line, protocol)) = command else { return Ok(0) };
    let task = Task::from_ssh_command(&line, protocol.contains("version=2"));
    Ok(endpoint.start(&principal, task, files.map(Stdio::from))?.wait().await)
}

async fn read(stream: &mut UnixStream) -> io::Result<([OwnedFd; 3], SocketRequest)> {
    let receive = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        rustix::net::recvmsg(&*stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        Ok(match control.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(files)) => files.collect(),
            _ => Vec::new(),
        })
    };
    let files: Vec<OwnedFd> = stream.async_io(Interest::READABLE, receive).await?;
    let mut request = Vec::new();
    stream.take(MAX_REQUEST_SIZE).read_to_end(&mut request).await?;
    Ok((files.try_into().map_err(|_| io::ErrorKind::InvalidData)?, serde_json::from_slice(&request)?))
}
