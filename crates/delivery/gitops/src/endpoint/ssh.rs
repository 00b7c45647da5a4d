//! The built-in SSH server. It supports public key authentication and commands, and rejects PTYs, forwarding and subsystems.

use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use icefield_api::{GitCredential, SecretValue, SshKey};
use icefield_listen::{ConnectionSlot, Pool};
use parking_lot::Mutex;
use russh::keys::ssh_key::private::Ed25519Keypair;
use russh::keys::{HashAlg, PrivateKey, PublicKey};
use russh::server::{Auth, ChannelOpenHandle, Config, Handler, Msg, PublicKeyOffer, Session, VerifiedPublicKey};
use russh::{Channel, ChannelId, ChannelMsg, ChannelReadHalf, MethodKind, Pty};
use tokio::io::AsyncWriteExt as _;
use tokio::net::unix::pipe;
use tokio::net::{TcpListener, TcpStream};

use super::MAX_CONNECTIONS;
use super::listener::{self, PipedSession};
use super::socket::{Refusal, Request};
use crate::Task;

/// The authentication timeout, and the idle timeout of a connection with no running command.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Serves SSH until the future is dropped. The host key is derived from `secret`.
pub(super) async fn serve(listener: TcpListener, secret: SecretValue) {
    let seed = blake3::derive_key("icefield 2026 host key of git endpoints", secret.reveal());
    let key = PrivateKey::from(Ed25519Keypair::from_seed(&seed));
    tracing::info!("serving SSH with the host key {}", key.fingerprint(HashAlg::Sha256));
    let mut config = Config::default();
    config.keys = vec![key];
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
        let connection = Connection { slot: Arc::clone(&slot), key: None, activity: Arc::default() };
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
    slot: Arc<ConnectionSlot>,
    /// The client's key, once it has authenticated.
    key: Option<SshKey>,
    activity: Arc<Activity>,
}

/// Returns a key with the name of its user; `None` if it is unknown.
async fn owner(key: &PublicKey) -> Option<(SshKey, String)> {
    let key: SshKey = PublicKey::from(key.key_data().clone()).to_openssh().ok()?.trim().parse().ok()?;
    match listener::request(Request::Identify(GitCredential::SshKey(key.clone())), []).await {
        Ok(accepted) => Some((key, accepted.user)),
        Err(Refusal::Unknown(_)) => None,
        Err(error) => {
            tracing::warn!(throttled = true, %error, "rejecting SSH key: cannot look up its owner");
            None
        }
    }
}

impl Handler for Connection {
    type Error = russh::Error;

    async fn auth_publickey_offered(&mut self, _: &str, offer: PublicKeyOffer<'_>) -> Result<Auth, Self::Error> {
        Ok(if owner(offer.public_key).await.is_some() { Auth::Accept } else { Auth::reject() })
    }

    async fn auth_publickey(&mut self, _: &str, proven: VerifiedPublicKey<'_>) -> Result<Auth, Self::Error> {
        let Some((key, user)) = owner(proven.public_key).await else { return Ok(Auth::reject()) };
        if self.slot.authenticate(Some(&user)).is_err() {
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
            let slot = Arc::clone(&self.slot);
            tokio::spawn(handle_channel(key.clone(), channel, slot, Arc::clone(&self.activity)));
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
async fn handle_channel(key: SshKey, channel: Channel<Msg>, slot: Arc<ConnectionSlot>, activity: Arc<Activity>) {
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
    let started = PipedSession::start(GitCredential::SshKey(key), Task::from_ssh_command(&line, version_2)).await;
    let code = match started {
        Ok(PipedSession { accepted, input, output, errors }) => {
            // Either way the pipes are closed, which tells the session that its client has disconnected.
            tokio::select! {
                _ = async { tokio::try_join!(to_client.data(output), to_client.extended_data(1, errors)) } => {}
                () = forward_input(&mut from_client, Some(input)) => {}
            }
            drop(from_client);
            accepted.wait().await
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
async fn forward_input(from_client: &mut ChannelReadHalf, mut input: Option<pipe::Sender>) {
    loop {
        match (from_client.wait().await, &mut input) {
            (None | Some(ChannelMsg::Close), _) => return,
            (Some(ChannelMsg::Data { data }), Some(pipe)) => drop(pipe.write_all(&data).await),
            (Some(ChannelMsg::Eof), _) => input = None,
            _ => {}
        }
    }
}
