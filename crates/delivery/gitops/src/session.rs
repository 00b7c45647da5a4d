//! The process that serves one request, with the permissions of the requesting user.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use icefield_api::{GitLease, GitUser};
use icefield_client::{Client, ClientError, Http};
use icefield_spec::{Name, RepositoryName, StackName};
use rustix::event::{PollFd, PollFlags, poll};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::{Directories, Git, PushError};

/// The request that an endpoint passes to a session, as a file in the session directory.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SessionRequest {
    /// The user; `None` for the developer of a cluster without users, and for a GitOps sync, whose user is in the cluster state.
    pub user: Option<GitUser>,
    /// The operation to perform.
    pub task: Task,
}

impl SessionRequest {
    /// The file name in the session directory.
    pub(crate) const FILE: &str = "ticket.json";
}

/// The kinds of requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// A push or a fetch.
    Git(GitRequest),
    /// Any other SSH command, split into arguments.
    Command(Vec<String>),
    /// A GitOps sync that the endpoint has claimed.
    Sync {
        /// The stack; `None` for the fleet's.
        stack: Option<StackName>,
        /// The ID of the claim.
        ticket: u64,
    },
}

/// A push or a fetch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitRequest {
    /// The git service: receive-pack or upload-pack.
    pub service: GitService,
    /// The repository path as sent by the client: `/shop.git`.
    pub path: String,
    /// The protocol phase.
    pub phase: GitPhase,
    /// True if the client asks for version 2 of the protocol.
    pub version_2: bool,
}

/// The git service that a [`GitRequest`] invokes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GitService {
    /// `git push`.
    Receive,
    /// `git fetch`.
    Upload,
}

/// The protocol phase that a request covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GitPhase {
    /// The entire exchange, as over SSH.
    Whole,
    /// The ref advertisement, which is the first HTTP request.
    Advertise,
    /// The stateless RPC that follows it over HTTP.
    Rpc {
        /// True if the request's body is compressed.
        gzip: bool,
    },
}

impl GitService {
    /// Parses a git service name.
    pub(crate) fn named(name: &str) -> Option<Self> {
        [Self::Receive, Self::Upload].into_iter().find(|service| service.name() == name)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Receive => "git-receive-pack",
            Self::Upload => "git-upload-pack",
        }
    }
}

impl Task {
    /// Parses the command of an SSH client. No shell ever sees it.
    pub(crate) fn from_ssh_command(line: &str, version_2: bool) -> Self {
        let words = shlex::split(line).unwrap_or_else(|| vec![line.to_owned()]);
        match (words.first().and_then(|first| GitService::named(first)), &words[..]) {
            (Some(service), [_, path]) => {
                Self::Git(GitRequest { service, path: path.clone(), phase: GitPhase::Whole, version_2 })
            }
            _ => Self::Command(words),
        }
    }
}

impl GitRequest {
    /// Returns the repository that the path names.
    pub(crate) fn repository(&self) -> Result<RepositoryName, PushError> {
        let path = self.path.trim_matches('/');
        let name = path.strip_suffix(".git").unwrap_or(path).parse();
        name.map_err(|error| {
            PushError::rejected(format!("invalid repository name: expected NAMESPACE or NAMESPACE/NAME; {error}"))
        })
    }
}

/// The connections to the cluster with a server's identity.
#[derive(Debug, Clone)]
pub struct Connections {
    /// The HTTP client.
    pub http: Http,
    /// The URLs of the servers.
    pub servers: Vec<String>,
}

impl Connections {
    /// Returns a client that impersonates `user`, or acts as the server if there is none.
    pub fn client(&self, user: Option<&Name>) -> Client {
        let client = Client::over(self.http.clone(), self.servers.clone());
        match user {
            Some(user) => client.with_token(&format!("{}{user}", GitUser::IMPERSONATION_PREFIX)),
            None => client,
        }
    }
}

/// The state of the process that serves one request.
#[derive(Debug)]
pub struct Session {
    /// The request and its user.
    pub request: SessionRequest,
    /// The connections to the cluster.
    pub connections: Connections,
    /// A client with the user's permissions.
    pub client: Client,
    /// The endpoint's directories.
    pub directories: Directories,
    /// The cancellation flag, set when the client disconnects or a lease is lost.
    pub stop: Arc<AtomicBool>,
    /// The temporary directory, which the endpoint removes afterwards.
    directory: PathBuf,
    search_path: OsString,
    runtime: Runtime,
}

impl Session {
    /// Reads the session request in `directory`. `search_path` is the value of `PATH` for git.
    ///
    /// # Errors
    /// The session request cannot be read.
    pub fn open(
        directory: &Path,
        directories: Directories,
        connections: Connections,
        search_path: OsString,
    ) -> io::Result<Self> {
        let request: SessionRequest = serde_json::from_slice(&std::fs::read(directory.join(SessionRequest::FILE))?)?;
        // Builds run as other users, who must read the files. The directories above keep everybody else out.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        let client = connections.client(request.user.as_ref().map(|user| &user.name));
        // The thread renews leases while this one waits for git or for a build.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Self {
            request,
            connections,
            client,
            directories,
            stop: Arc::default(),
            directory: directory.to_owned(),
            search_path,
            runtime,
        })
    }

    /// Blocks on a request to the cluster.
    pub fn wait<T>(&self, request: impl Future<Output = T>) -> T {
        self.runtime.block_on(request)
    }

    /// Returns an unused path in the session's temporary directory.
    pub fn new_path(&self, kind: &str) -> PathBuf {
        let paths = (0..).map(|number| self.directory.join(format!("{kind}-{number}")));
        paths.into_iter().find(|path| path.symlink_metadata().is_err()).unwrap_or_default()
    }

    /// Returns the directory of the session's packages.
    pub fn packages(&self) -> PathBuf {
        self.directory.join("packages")
    }

    /// Returns the directory of the session's current checkout.
    pub(crate) fn checkout(&self) -> PathBuf {
        self.directory.join("checkout")
    }

    /// Returns the directory for the submodule and Git LFS downloads of a push.
    pub(crate) fn downloads(&self) -> PathBuf {
        self.directory.join("downloads")
    }

    pub(crate) fn new_repository(&self) -> io::Result<Git> {
        Git::create(self.new_path("repository"), self.search_path.clone())
    }

    /// Returns true if the user has access to `team`.
    pub fn can_access(&self, team: &str) -> bool {
        self.request.user.as_ref().is_none_or(|user| user.namespaces.is_empty() || user.namespaces.contains(team))
    }

    /// Calls `then` on another thread once the reader of stdout hangs up.
    pub fn on_hang_up(then: impl FnOnce() + Send + 'static) {
        std::thread::spawn(move || {
            let output = io::stdout();
            while poll(&mut [PollFd::new(&output, PollFlags::empty())], None) == Err(rustix::io::Errno::INTR) {}
            then();
        });
    }

    /// Renews a lease in the background by calling `renew`, until the returned value is dropped.
    pub fn spawn_lease_renewal<F>(&self, renew: impl Fn() -> F + Send + 'static) -> Lease
    where
        F: Future<Output = Result<(), ClientError>> + Send,
    {
        let stop = Arc::clone(&self.stop);
        let is_lost = Arc::new(AtomicBool::new(false));
        let lost = Arc::clone(&is_lost);
        let task = self.runtime.spawn(async move {
            let length = GitLease::LEASE.duration();
            let mut renewed = Instant::now();
            while renewed.elapsed() < length {
                tokio::time::sleep(Duration::from_secs(3)).await;
                let asked = Instant::now();
                match tokio::time::timeout(length.saturating_sub(renewed.elapsed()), renew()).await {
                    Ok(Ok(())) => renewed = asked,
                    Ok(Err(error)) if error.is_transient() => {}
                    _ => break,
                }
            }
            lost.store(true, Ordering::Relaxed);
            stop.store(true, Ordering::Relaxed);
        });
        Lease { task, is_lost }
    }
}

/// A lease that is being renewed.
#[derive(Debug)]
pub struct Lease {
    task: JoinHandle<()>,
    is_lost: Arc<AtomicBool>,
}

impl Lease {
    /// Returns true if the lease may have expired and passed to another session.
    pub fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.task.abort();
    }
}
