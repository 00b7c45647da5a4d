//! The endpoint spawns sessions, and its unprivileged [`Listener`] proxies bytes between them and the clients.
//!
//! `ssh` and `https` run in the listener, and reach the endpoint through `socket`.

mod https;
mod listener;
mod rounds;
mod socket;
mod ssh;

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsString;
use std::hash::Hash;
use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use icefield_api::operations::IdentifyGitUser;
use icefield_api::{ErrorCode, GitCredential, GitUser, SshKey};
use icefield_client::{Client, ClientError, SharedIdentity};
use icefield_pki::LocalToken;
use icefield_spec::Name;
use parking_lot::Mutex;
use tokio::process::{Child, Command};

pub use self::listener::Listener;
pub use self::rounds::run_sync_loop;
pub use self::socket::{call_socket, serve_socket};
use crate::directories::remove_tree;
use crate::{Directories, SessionRequest, Task};

/// The maximum number of open connections of each transport.
const MAX_CONNECTIONS: usize = 2_048;
/// The maximum number of concurrent sessions, in total and per user.
const MAX_SESSIONS: usize = 128;
const MAX_SESSIONS_PER_USER: usize = 16;

/// The credentials of the only user of a cluster without TLS.
#[derive(Debug, Clone)]
pub struct Developer {
    /// The authorized SSH keys.
    pub keys: BTreeSet<SshKey>,
    /// The cluster's token, for HTTP.
    pub token: LocalToken,
}

/// An authenticated identity: a user, or else the [`Developer`].
#[derive(Debug, Clone)]
struct Principal(Option<GitUser>);

impl Principal {
    fn name(&self) -> Option<Name> {
        self.0.as_ref().map(|user| user.name.clone())
    }
}

/// The git endpoint of a server.
#[derive(Debug)]
pub struct Endpoint {
    /// A client with the server's identity.
    client: Client,
    /// The identity that `client` uses; `None` without TLS.
    identity: Option<SharedIdentity>,
    developer: Option<Developer>,
    /// The command that runs a session, without its last argument: the session's directory.
    command: Vec<OsString>,
    directories: Directories,
    sessions: ConcurrencyLimit<Option<Name>>,
    /// Prevents a second endpoint from using the same directories.
    _lock: std::fs::File,
}

impl Endpoint {
    /// Creates an endpoint and cleans up stale session directories. Its futures must run on the main thread, because a session process dies
    /// with the thread that spawned it.
    ///
    /// # Errors
    /// Another endpoint uses the directories.
    pub fn new(
        client: Client,
        identity: Option<SharedIdentity>,
        developer: Option<Developer>,
        command: Vec<OsString>,
        directories: Directories,
    ) -> io::Result<Arc<Self>> {
        let lock = std::fs::File::open(directories.sessions())?;
        lock.try_lock().map_err(|_| io::Error::other("another git endpoint uses this directory"))?;
        std::fs::read_dir(directories.sessions())?.flatten().for_each(|entry| remove_tree(&entry.path()));
        let of_user = if developer.is_some() { MAX_SESSIONS } else { MAX_SESSIONS_PER_USER };
        Ok(Arc::new(Self {
            client,
            identity,
            developer,
            command,
            directories,
            sessions: ConcurrencyLimit::new(MAX_SESSIONS, of_user),
            _lock: lock,
        }))
    }

    /// Returns true if no session is running.
    pub fn is_idle(&self) -> bool {
        self.sessions.taken().is_empty()
    }

    /// Returns the client, with the current certificate: a CA rotation may invalidate the previous one right after its renewal.
    fn client(&self) -> &Client {
        if let Some(identity) = &self.identity {
            identity.reload();
        }
        &self.client
    }

    /// Returns the owner of a key or a token; `None` if the cluster does not know it.
    async fn identify(&self, credential: GitCredential) -> Result<Option<Principal>, ClientError> {
        if let Some(developer) = &self.developer {
            let is_own = match &credential {
                GitCredential::SshKey(key) => developer.keys.contains(key),
                GitCredential::Token(text) => text
                    .text()
                    .and_then(|text| text.parse().ok())
                    .is_some_and(|token: LocalToken| token == developer.token),
            };
            return Ok(is_own.then_some(Principal(None)));
        }
        match self.client().call(IdentifyGitUser, [], &credential).await {
            Ok(user) => Ok(Some(Principal(Some(user)))),
            Err(ClientError::Rejected(body)) if body.code == ErrorCode::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Spawns a session with the given stdin, stdout and stderr.
    fn start(
        &self,
        principal: &Principal,
        task: Task,
        [input, output, errors]: [Stdio; 3],
    ) -> io::Result<RunningSession> {
        let busy = || io::Error::other("too many sessions for this user or server; try again in a moment");
        let permit = self.sessions.take(principal.name()).ok_or_else(busy)?;
        let id = icefield_pki::random_hex()?;
        let span = session_span(&id, principal, &task);
        let directory = SessionDirectory(self.directories.sessions().join(id));
        std::fs::create_dir(&directory.0)?;
        std::fs::write(
            directory.0.join(SessionRequest::FILE),
            serde_json::to_vec(&SessionRequest { user: principal.0.clone(), task })?,
        )?;
        let (program, arguments) = self.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let child = Command::new(program)
            .args(arguments)
            .arg(&directory.0)
            .stdin(input)
            .stdout(output)
            .stderr(errors)
            .spawn()?;
        tracing::debug!(parent: &span, pid = child.id(), "git session started");
        Ok(RunningSession { child, span, _directory: directory, _permit: permit })
    }
}

/// Creates the span of a session. It omits SSH command arguments, which may contain secrets, and records a repository name only
/// once it is validated.
fn session_span(id: &str, principal: &Principal, task: &Task) -> tracing::Span {
    let (kind, repository) = match task {
        Task::Git(request) => (request.service.name(), request.repository().ok()),
        Task::Command(_) => ("command", None),
        Task::Sync { .. } => ("sync", None),
    };
    let user = principal.name().map(tracing::field::display);
    tracing::info_span!("git_session", id, kind, user, repository = repository.map(tracing::field::display))
}

/// A session process. It is never killed: once it has changed the cluster, it must run to completion even if its client disconnects.
struct RunningSession {
    child: Child,
    span: tracing::Span,
    _directory: SessionDirectory,
    _permit: Permit<Option<Name>>,
}

impl RunningSession {
    /// Waits for the process to exit, and returns its exit code.
    async fn wait(mut self) -> u8 {
        let code = self.child.wait().await.ok().as_ref().and_then(ExitStatus::code);
        tracing::debug!(parent: &self.span, exit_code = code, "git session exited");
        code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
    }
}

/// A session's temporary directory, deleted on drop.
struct SessionDirectory(PathBuf);

impl Drop for SessionDirectory {
    fn drop(&mut self) {
        let directory = std::mem::take(&mut self.0);
        std::thread::spawn(move || remove_tree(&directory));
    }
}

/// A concurrency limit with a total and a per-owner cap.
#[derive(Debug, Clone)]
struct ConcurrencyLimit<K> {
    taken: Arc<Mutex<HashMap<K, usize>>>,
    all: usize,
    per_owner: usize,
}

/// A permit of a [`ConcurrencyLimit`], released on drop.
struct Permit<K: Hash + Eq>(ConcurrencyLimit<K>, K);

impl<K: Hash + Eq> ConcurrencyLimit<K> {
    fn new(all: usize, per_owner: usize) -> Self {
        Self { taken: Arc::default(), all, per_owner }
    }

    fn taken(&self) -> parking_lot::MutexGuard<'_, HashMap<K, usize>> {
        self.taken.lock()
    }

    fn take(&self, owner: K) -> Option<Permit<K>>
    where
        K: Clone,
    {
        let mut taken = self.taken();
        if taken.values().sum::<usize>() >= self.all || taken.get(&owner).is_some_and(|own| *own >= self.per_owner) {
            return None;
        }
        *taken.entry(owner.clone()).or_default() += 1;
        Some(Permit(self.clone(), owner))
    }
}

impl<K: Hash + Eq> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut taken = self.0.taken();
        match taken.get_mut(&self.1) {
            Some(own @ 2..) => *own -= 1,
            _ => drop(taken.remove(&self.1)),
        }
    }
}
