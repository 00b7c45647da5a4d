//! The Unix sockets through which unprivileged processes start sessions: the endpoint's own listener, and the forced command of the
//! system sshd. They authenticate SSH clients, so whoever reaches such a socket can act for any user who has an SSH key.
//!
//! A request is one byte, which carries the stdin, stdout and stderr of a session, and then JSON up to the end of the stream. The reply
//! is a line of JSON. The exit code of a session follows it, as one byte.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::operations::StepSync;
use icefield_api::{GitCredential, SshKey, SyncStep};
use icefield_client::ClientError;
use icefield_spec::{Name, Revision};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Interest};
use tokio::net::{UnixListener, UnixStream};

use super::{Endpoint, Principal, RunningSession};
use crate::Task;

/// The maximum size of a request, in bytes.
const MAX_REQUEST_SIZE: u64 = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Only looks up the owner of a credential.
    Identify(GitCredential),
    /// Starts a session for the owner of a credential.
    Start(GitCredential, Task),
    /// Wakes the GitOps source whose webhook secret has this hash.
    Wake(Revision),
}

/// The reason why a request has no effect.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(super) enum Refusal {
    /// The cluster knows no such credential or webhook.
    #[error("{0}")]
    Unknown(String),
    #[error("{0}")]
    NotStarted(String),
    #[error("the cluster is unreachable; try again")]
    Unreachable,
}

/// A request that the endpoint has accepted.
pub(super) struct Accepted {
    /// The name of the user; empty if there is none, as under `icefield dev`.
    pub(super) user: String,
    replies: BufReader<UnixStream>,
}

impl Accepted {
    /// Waits for the session to exit, and returns its exit code.
    pub(super) async fn wait(mut self) -> u8 {
        self.replies.read_u8().await.unwrap_or(1)
    }
}

/// Sends a request to the endpoint at `socket`. `files` are for [`Request::Start`].
pub(super) async fn call(socket: &Path, request: &Request, files: &[BorrowedFd<'_>]) -> Result<Accepted, Refusal> {
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        send_files(&stream, files).await?;
        stream.write_all(&serde_json::to_vec(request)?).await?;
        stream.shutdown().await?;
        let (mut replies, mut line) = (BufReader::new(stream), String::new());
        replies.read_line(&mut line).await?;
        let reply: Result<Option<Name>, Refusal> = serde_json::from_str(&line)?;
        io::Result::Ok(
            reply.map(|user| Accepted { user: user.map(|user| user.to_string()).unwrap_or_default(), replies }),
        )
    };
    exchange.await.unwrap_or_else(|error| Err(Refusal::NotStarted(format!("cannot reach the git endpoint: {error}"))))
}

/// Runs a command for the owner of `key` with this process's stdin, stdout and stderr, and returns its exit code. `command` has the
/// client's command and its value of `GIT_PROTOCOL`. Without one, the code is 0 if the key is known.
///
/// # Errors
/// The endpoint or the cluster is unreachable, or the session cannot start.
pub async fn call_socket(socket: &Path, key: SshKey, command: Option<(String, String)>) -> io::Result<u8> {
    let key = GitCredential::SshKey(key);
    let (input, output, errors) = (io::stdin(), io::stdout(), io::stderr());
    let Some((line, protocol)) = command else {
        return match call(socket, &Request::Identify(key), &[]).await {
            Ok(_) => Ok(0),
            Err(Refusal::Unknown(_)) => Ok(1),
            Err(refusal) => Err(io::Error::other(refusal)),
        };
    };
    let request = Request::Start(key, Task::from_ssh_command(&line, protocol.contains("version=2")));
    let session = call(socket, &request, &[input.as_fd(), output.as_fd(), errors.as_fd()]).await;
    Ok(session.map_err(io::Error::other)?.wait().await)
}

/// Serves the socket until the future is dropped.
pub async fn serve_socket(endpoint: Arc<Endpoint>, listener: UnixListener) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Back off: the process is out of file descriptors.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let endpoint = Arc::clone(&endpoint);
        tokio::spawn(async move {
            if let Err(error) = serve_request(&endpoint, stream).await {
                tracing::debug!(%error, "a request to the git endpoint's socket was cut off");
            }
        });
    }
}

async fn serve_request(endpoint: &Endpoint, mut stream: UnixStream) -> io::Result<()> {
    let read = async {
        let files = receive_files(&stream).await?;
        let mut request = Vec::new();
        (&mut stream).take(MAX_REQUEST_SIZE).read_to_end(&mut request).await?;
        io::Result::Ok((serde_json::from_slice(&request)?, files))
    };
    let (request, files) = tokio::time::timeout(Duration::from_secs(10), read).await??;
    let (reply, session) = match execute(endpoint, request, files).await {
        Ok((user, session)) => (Ok(user), session),
        Err(refusal) => (Err(refusal), None),
    };
    let replied = stream.write_all(format!("{}\n", serde_json::to_string(&reply)?).as_bytes()).await;
    // A session outlives its client.
    match session {
        Some(session) => stream.write_u8(session.wait().await).await,
        None => replied,
    }
}

async fn execute(
    endpoint: &Endpoint,
    request: Request,
    files: Vec<OwnedFd>,
) -> Result<(Option<Name>, Option<RunningSession>), Refusal> {
    let refusal = |error| match error {
        ClientError::Rejected(body) if body.code.status() == 404 => Refusal::Unknown(body.message),
        error => {
            tracing::warn!(throttled = true, %error, "the git endpoint cannot reach the cluster");
            Refusal::Unreachable
        }
    };
    let identify = async |credential| -> Result<Principal, Refusal> {
        let principal = endpoint.identify(credential).await.map_err(refusal)?;
        principal.ok_or_else(|| Refusal::Unknown("this key or token is not valid".into()))
    };
    match (request, <[OwnedFd; 3]>::try_from(files)) {
        (Request::Identify(credential), _) => Ok((identify(credential).await?.name(), None)),
        (Request::Wake(hook), _) => {
            endpoint.client().call(StepSync, [], &SyncStep::Wake { hook }).await.map(|_| (None, None)).map_err(refusal)
        }
        (Request::Start(credential, task @ (Task::Git(_) | Task::Command(_))), Ok(files)) => {
            let principal = identify(credential).await?;
            let session = endpoint.start(&principal, task, files.map(Stdio::from));
            Ok((principal.name(), Some(session.map_err(|error| Refusal::NotStarted(error.to_string()))?)))
        }
        // A sync would act for the user of its source.
        (Request::Start(..), _) => Err(Refusal::NotStarted("invalid request".into())),
    }
}

/// Sends one byte with up to three files.
pub(super) async fn send_files(stream: &UnixStream, files: &[BorrowedFd<'_>]) -> io::Result<()> {
    let send = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(files));
        Ok(rustix::net::sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?)
    };
    stream.async_io(Interest::WRITABLE, send).await.map(drop)
}

/// Receives what [`send_files`] has sent.
pub(super) async fn receive_files(stream: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    let receive = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        rustix::net::recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        Ok(match control.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(files)) => files.collect(),
            _ => Vec::new(),
        })
    };
    stream.async_io(Interest::READABLE, receive).await
}
