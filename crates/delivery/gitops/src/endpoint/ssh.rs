//! The built-in SSH server. It supports public key authentication and commands, and rejects PTYs, forwarding and subsystems.

use std::net::Shutdown;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use icefield_api::operations::GetHostKeySeed;
use icefield_api::{GitCredential, SshKey};
use icefield_client::{Client, ClientError};
use icefield_listen::{ConnectionSlot, Pool};
use icefield_spec::Name;
use parking_lot::Mutex;
use russh::keys::ssh_key::private::Ed25519Keypair;
use russh::keys::{HashAlg, PrivateKey, PublicKey};
use russh::server::{Auth, ChannelOpenHandle, Config, Handler, Msg, PublicKeyOffer, Session, VerifiedPublicKey};
use russh::{Channel, ChannelId, ChannelMsg, ChannelReadHalf, MethodKind, Pty};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::ChildStdin;

use super::{Endpoint, MAX_CONNECTIONS, Principal};
use crate::Task;

/// The authentication timeout, and the idle timeout of a connection with no running command.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The SSH host key of an endpoint.
#[derive(Debug)]
pub struct HostKey(PrivateKey);

impl HostKey {
    /// Derives a key from a secret.
    pub fn derive(secret: &[u8]) -> Self {
        Self(Ed25519Keypair::from_seed(&blake3::derive_key("icefield 2026 host key of git endpoints", secret)).into())
    }

    /// Returns the host key shared by all endpoints of a cluster.
    ///
    /// # Errors
    /// The cluster is unreachable.
    pub async fn of_cluster(client: &Client) -> Result<Self, ClientError> {
        Ok(Self::derive(client.call(GetHostKeySeed, [], &()).await?.seed.reveal()))
    }

    /// Returns the fingerprint that `ssh` shows at the first connection.
    pub fn fingerprint(&self) -> String {
        self.0.fingerprint(HashAlg::Sha256).to_string()
    }
}

/// Serves SSH until the future is dropped.
pub async fn serve_ssh(endpoint: Arc<Endpoint>, listener: TcpListener, key: HostKey) {
    let mut config = Config::default();
    config.keys = vec![key.0];
    config.methods = [MethodKind::PublicKey][..].into();
    // Every client first probes for authentication methods, and many try several keys. Keys cannot be brute-forced, so a delay protects
    // nothing.
    config.auth_rejection_time_initial = Some(Duration::ZERO);
    config.auth_rejection_time = Duration::from_millis(20);
    config.max_channels = 8;
    // A full queue stops the whole connection. While a command is busy with its output, the queue fills with a window of input (2 MiB),
    // which the client's acknowledgements of that output split into many messages.
    config.channel_buffer_size = 256;
    config.keepalive_interval = Some(Duration::from_secs(15));
    config.nodelay = true;
    let config = Arc::new(config);
    let pool = Pool::new(MAX_CONNECTIONS);
    icefield_listen::raise_backlog(&listener);
    loop {
        let (stream, from) = icefield_listen::accept(&listener, &pool).await;
        let slot = pool.admit(from.ip());
        let config = Arc::clone(&config);
        let connection = Connection {
            endpoint: Arc::clone(&endpoint),
            slot: Arc::clone(&slot),
            key: None,
            activity: Arc::default(),
        };
        let task = tokio::spawn(async move {
            if let Err(error) = serve_connection(config, stream, connection).await {
                tracing::debug!(%from, %error, "SSH connection failed");
            }
        });
        slot.set_task(task.abort_handle());
    }
}

/// Serves one connection until it ends or is idle.
async fn serve_connection(config: Arc<Config>, stream: TcpStream, connection: Connection) -> Result<(), russh::Error> {
    stream.set_nodelay(true)?;
    let stream = stream.into_std()?;
    let _socket = ShutdownOnDrop(stream.try_clone()?);
    let activity = Arc::clone(&connection.activity);
    let idle = async {
        loop {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            if activity.is_idle() {
                return Ok(());
            }
        }
    };
    tokio::select! {
        ended = async { russh::server::run_stream(config, TcpStream::from_std(stream)?, connection).await?.await } => ended,
        ended = idle => ended,
    }
}

/// Closes a connection when its task ends or is aborted. The SSH library runs it in a task of its own, which stops only with the socket.
struct ShutdownOnDrop(std::net::TcpStream);

impl Drop for ShutdownOnDrop {
    fn drop(&mut self) {
        // The client may have closed it already.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// Tracks a connection's commands, for the idle timeout.
#[derive(Default)]
struct Activity {
    running: Mutex<usize>,
    recently_finished: AtomicBool,
}

impl Activity {
    fn change(&self, by: isize) {
        let mut running = self.running.lock();
        *running = running.saturating_add_signed(by);
        self.recently_finished.store(true, Ordering::Relaxed);
    }

    /// Returns true if no command has run since the last call.
    fn is_idle(&self) -> bool {
        !self.recently_finished.swap(false, Ordering::Relaxed) && *self.running.lock() == 0
    }
}

struct Connection {
    endpoint: Arc<Endpoint>,
    slot: Arc<ConnectionSlot>,
    /// The client's key, once it has authenticated.
    key: Option<SshKey>,
    activity: Arc<Activity>,
}

impl Connection {
    async fn owner(&self, key: &PublicKey) -> Option<(SshKey, Principal)> {
        let key: SshKey = PublicKey::from(key.key_data().clone()).to_openssh().ok()?.trim().parse().ok()?;
        match self.endpoint.identify(GitCredential::SshKey(key.clone())).await {
            Ok(principal) => Some((key, principal?)),
            Err(error) => {
                tracing::warn!(%error, "rejecting SSH key: cannot look up its owner");
                None
            }
        }
    }
}

impl Handler for Connection {
    type Error = russh::Error;

    async fn auth_publickey_offered(&mut self, _: &str, offer: PublicKeyOffer<'_>) -> Result<Auth, Self::Error> {
        Ok(if self.owner(offer.public_key).await.is_some() { Auth::Accept } else { Auth::reject() })
    }

    async fn auth_publickey(&mut self, _: &str, proven: VerifiedPublicKey<'_>) -> Result<Auth, Self::Error> {
        let Some((key, principal)) = self.owner(proven.public_key).await else { return Ok(Auth::reject()) };
        let user = principal.name();
        if self.slot.authenticate(Some(user.as_ref().map_or("", Name::as_str))).is_err() {
            tracing::warn!(throttled = true, "rejecting SSH key: too many authenticated connections");
            return Ok(Auth::reject());
        }
        self.key = Some(key);
        Ok(Auth::Accept)
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        if let Some(key) = &self.key {
            let endpoint = Arc::clone(&self.endpoint);
            let slot = Arc::clone(&self.slot);
            tokio::spawn(handle_channel(endpoint, key.clone(), channel, slot, Arc::clone(&self.activity)));
            reply.accept().await;
        }
        Ok(())
    }

    async fn exec_request(&mut self, channel: ChannelId, _: &[u8], session: &mut Session) -> Result<(), Self::Error> {
        session.channel_success(channel)
    }

    // The response is the list of commands.
    async fn shell_request(&mut self, channel: ChannelId, session: &mut Session) -> Result<(), Self::Error> {
        session.channel_success(channel)
    }

    async fn subsystem_request(
        &mut self,
        channel: ChannelId,
        _: &str,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        session.channel_failure(channel)
    }

    async fn pty_request(
        &mut self,
        channel: ChannelId,
        _: &str,
        _: u32,
        _: u32,
        _: u32,
        _: u32,
        _: &[(Pty, u32)],
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        session.channel_failure(channel)
    }
}

/// Waits for the command of a channel, and runs it in a session.
async fn handle_channel(
    endpoint: Arc<Endpoint>,
    key: SshKey,
    channel: Channel<Msg>,
    slot: Arc<ConnectionSlot>,
    activity: Arc<Activity>,
) {
    let (mut from_client, to_client) = channel.split();
    let mut version_2 = false;
    let line = loop {
        match from_client.wait().await {
            Some(ChannelMsg::SetEnv { variable_name, variable_value, .. }) if variable_name == "GIT_PROTOCOL" => {
                version_2 = variable_value.contains("version=2");
            }
            Some(ChannelMsg::Exec { command, .. }) => break String::from_utf8_lossy(&command).into_owned(),
            Some(ChannelMsg::RequestShell { .. }) => break String::new(),
            Some(_) => {}
            None => return,
        }
    };
    activity.change(1);
    let busy = slot.busy();
    // Authenticate again: the key or the user's permissions may have been revoked since the connection opened.
    let started = match endpoint.identify(GitCredential::SshKey(key)).await {
        Ok(Some(principal)) => {
            endpoint.start(&principal, Task::from_ssh_command(&line, version_2), [(); 3].map(|()| Stdio::piped()))
        }
        Ok(None) => Err(std::io::Error::other("this key is no longer valid")),
        Err(error) => Err(std::io::Error::other(error)),
    };
    let code = match started {
        Ok(mut session) => {
            let input = session.child.stdin.take();
            if let Some((output, errors)) = session.child.stdout.take().zip(session.child.stderr.take()) {
                // Either way the pipes are closed, which tells the session that its client has disconnected.
                tokio::select! {
                    _ = async { tokio::try_join!(to_client.data(output), to_client.extended_data(1, errors)) } => {}
                    () = forward_input(&mut from_client, input) => {}
                }
            }
            drop(from_client);
            session.wait().await
        }
        Err(error) => {
            // Only sessions are limited in number, and the client may never read this.
            drop((from_client, busy));
            let _ = to_client.extended_data(1, format!("error: {error}\n").as_bytes()).await;
            1
        }
    };
    // The client may have disconnected.
    let _ = (to_client.exit_status(code.into()).await, to_client.eof().await, to_client.close().await);
    activity.change(-1);
}

/// Passes the client's bytes to a session until the channel is closed. Those that the session no longer reads are dropped.
async fn forward_input(from_client: &mut ChannelReadHalf, mut input: Option<ChildStdin>) {
    loop {
        match (from_client.wait().await, &mut input) {
            (None | Some(ChannelMsg::Close), _) => return,
            (Some(ChannelMsg::Data { data }), Some(pipe)) => drop(pipe.write_all(&data).await),
            (Some(ChannelMsg::Eof), _) => input = None,
            _ => {}
        }
    }
}
