//! The listener: the process that speaks SSH and HTTPS with the internet.
//!
//! It gets the listening sockets, the SSH host key and a certificate for `git.icefield`. Under a root endpoint it has nothing else: a UID
//! of its own, an empty network namespace, and a root directory with only the endpoint's socket, as in the privilege separation of OpenSSH.

use std::convert::Infallible;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::operations::{GetHostKeySeed, IssueGitCertificate};
use icefield_api::{GitCertificateRequest, GitCredential, SecretValue};
use icefield_client::ClientError;
use icefield_command::CommandError;
use icefield_listen::Security;
use icefield_pki::KeyPair;
use icefield_pki::certificate_config;
use parking_lot::Mutex;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::process::Command;

use super::socket::{Accepted, Refusal, Request, call, receive_files, send_files, serve_socket};
use super::{Endpoint, https, ssh};
use crate::Task;
use crate::sandbox::LISTENER_UID;

/// The endpoint's socket, in the listener's working directory.
const SOCKET: &str = "socket";
/// The interval at which the endpoint checks whether the server has a new certificate.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The sockets and keys with which an endpoint serves the network.
#[derive(Debug)]
pub struct Listener {
    /// The socket for SSH.
    pub ssh: Option<TcpListener>,
    /// The secret that the host key is derived from, instead of the cluster's.
    pub host_secret: Option<SecretValue>,
    /// The socket for HTTPS; for HTTP in a cluster without TLS, unless there is a `certificate`.
    pub https: Option<TcpListener>,
    /// The certificate chain and its key as PEM text, instead of one from the cluster's CA.
    pub certificate: Option<(String, String)>,
}

/// A line of JSON on the listener's stdin. The sockets precede the first, and each further one renews the certificate.
#[derive(Serialize, Deserialize)]
struct Keys {
    /// `None` without SSH.
    host_secret: Option<SecretValue>,
    /// `None` without TLS.
    certificate: Option<(String, String)>,
}

impl Listener {
    /// The hidden subcommand that must call [`Self::confine`] and [`Self::serve`].
    pub const ENTRY: &'static str = "git-listener";
    /// The argument after it that turns the confinement off, for `icefield dev`.
    pub const PLAIN: &'static str = "--plain";

    /// Runs the listener as a process of `program`, and serves its requests. The process exits when the future is dropped.
    ///
    /// # Errors
    /// The process does not start or has exited, or the cluster denies it a key.
    pub async fn run(self, endpoint: Arc<Endpoint>, program: &OsStr) -> Result<Infallible, CommandError> {
        let directory = endpoint.directories.listener()?;
        let socket = bind(&directory)?;
        let is_plain = endpoint.developer.is_some();
        let mut command = Command::new(program);
        if geteuid().is_root() && !is_plain {
            // Connections stay in the namespace of their listening socket.
            command = Command::new("unshare");
            command.args(["--net", "--"]).arg(program);
        }
        let (control, stdin) = UnixStream::pair()?;
        command.arg(Self::ENTRY).args(is_plain.then_some(Self::PLAIN)).current_dir(directory);
        let mut child = command.stdin(OwnedFd::from(stdin.into_std()?)).stdout(Stdio::null()).spawn()?;
        drop(command);
        tokio::select! {
            status = child.wait() => Err(CommandError::new(format!("the listener has exited: {}", status?))),
            () = serve_socket(Arc::clone(&endpoint), socket) => Err(CommandError::silent()),
            failed = self.send_keys(&endpoint, control) => failed,
        }
    }

    async fn send_keys(self, endpoint: &Endpoint, mut control: UnixStream) -> Result<Infallible, CommandError> {
        let Self { ssh, mut host_secret, https, certificate } = self;
        let renews = endpoint.identity.as_ref().filter(|_| https.is_some() && certificate.is_none());
        if ssh.is_none() {
            host_secret = None;
        } else if host_secret.is_none() {
            host_secret = Some(with_retries(|| endpoint.client().call(GetHostKeySeed, [], &())).await?.seed);
        }
        let sockets: Vec<_> = ssh.iter().chain(&https).map(TcpListener::as_fd).collect();
        send_files(&control, &sockets).await?;
        drop((ssh, https));
        let mut keys = Keys { host_secret, certificate };
        // Renewing with the server also follows a rotation of the CA.
        let of_server = || renews?.keyring.content().credential.map(|own| own.chain().clone());
        loop {
            let current = of_server();
            if renews.is_some() {
                let key = KeyPair::generate().map_err(io::Error::other)?;
                let request = GitCertificateRequest { request: key.request().map_err(io::Error::other)? };
                let issued = with_retries(|| endpoint.client().call(IssueGitCertificate, [], &request)).await?;
                keys.certificate = Some((issued.certificate, key.to_pem()));
            }
            control
                .write_all(format!("{}\n", serde_json::to_string(&keys).map_err(io::Error::other)?).as_bytes())
                .await?;
            while of_server() == current {
                tokio::time::sleep(RENEWAL_CHECK_INTERVAL).await;
            }
        }
    }

    /// Drops the privileges of the listener's process, which must be single-threaded.
    ///
    /// # Errors
    /// A step has failed; the process must then exit.
    pub fn confine() -> io::Result<()> {
        if geteuid().is_root() {
            let (uid, gid) = (Uid::from_raw(LISTENER_UID), Gid::from_raw(LISTENER_UID));
            rustix::process::chroot(".")?;
            set_thread_groups(&[])?;
            set_thread_res_gid(gid, gid, gid)?;
            set_thread_res_uid(uid, uid, uid)?;
        }
        Ok(set_no_new_privs(true)?)
    }

    /// Serves the network in the listener's process, until the endpoint exits.
    ///
    /// # Errors
    /// Stdin is not from an endpoint, or the certificate is invalid.
    pub async fn serve() -> io::Result<()> {
        let control = UnixStream::from_std(io::stdin().as_fd().try_clone_to_owned()?.into())?;
        let mut sockets = receive_files(&control).await?.into_iter().map(|socket| TcpListener::from_std(socket.into()));
        let mut lines = BufReader::new(control).lines();
        let config = Arc::new(Mutex::new(None));
        while let Some(line) = lines.next_line().await? {
            let Keys { host_secret, certificate } = serde_json::from_str(&line)?;
            let mut security = Security::Plain;
            if let Some((chain, key)) = certificate {
                *config.lock() = Some(certificate_config(&chain, &key).map_err(io::Error::other)?);
                let config = Arc::clone(&config);
                security = Security::Rotating(Arc::new(move || config.lock().clone()));
            }
            if let Some(secret) = host_secret
                && let Some(socket) = sockets.next()
            {
                tokio::spawn(ssh::serve(socket?, secret));
            }
            if let Some(socket) = sockets.next() {
                tokio::spawn(https::serve(socket?, security));
            }
        }
        Ok(())
    }
}

/// Sends a request from the listener to its endpoint. `files` are closed afterwards, so that only the session has them.
pub(super) async fn request<const N: usize>(request: Request, files: [OwnedFd; N]) -> Result<Accepted, Refusal> {
    call(SOCKET.as_ref(), &request, &files.each_ref().map(OwnedFd::as_fd)).await
}

/// A session as the listener sees it.
pub(super) struct PipedSession {
    pub(super) accepted: Accepted,
    pub(super) input: pipe::Sender,
    pub(super) output: pipe::Receiver,
    pub(super) errors: pipe::Receiver,
}

impl PipedSession {
    /// Has the endpoint start `task` for the owner of `credential`.
    pub(super) async fn start(credential: GitCredential, task: Task) -> Result<Self, Refusal> {
        let pipes = || {
            let ((input, stdin), (stdout, output), (stderr, errors)) = (pipe::pipe()?, pipe::pipe()?, pipe::pipe()?);
            let files = [stdin.into_blocking_fd()?, stdout.into_blocking_fd()?, stderr.into_blocking_fd()?];
            io::Result::Ok((files, input, output, errors))
        };
        let (files, input, output, errors) = pipes().map_err(|error| Refusal::NotStarted(error.to_string()))?;
        Ok(Self { accepted: request(Request::Start(credential, task), files).await?, input, output, errors })
    }
}

fn bind(directory: &Path) -> io::Result<UnixListener> {
    let path = directory.join(SOCKET);
    crate::remove_tree(&path);
    // The path of a socket must be short.
    let directory = File::open(directory)?;
    let socket = UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()))?;
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(socket)
}

async fn with_retries<T, F: Future<Output = Result<T, ClientError>>>(call: impl Fn() -> F) -> Result<T, ClientError> {
    loop {
        match call().await {
            Err(error) if error.is_transient() => tracing::warn!(throttled = true, %error, "waiting for the cluster"),
            result => return result,
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
