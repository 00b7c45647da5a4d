//! Opens the repository of a task. The node gets its password, but never the credentials of its target.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::response::{IntoResponse as _, Response};
use icefield_api::operations::{GetTaskCredentials, ReadBackupFile};
use icefield_api::{BackupCause, BackupFailure, SecretValue, TypedOperation as _};
use icefield_client::{Http, HttpOptions};
use icefield_plan::{BackupAction, PlannedRepository, RepositoryId, RepositoryLocation};
use icefield_restic::rest::{Access, RestRequest, StoreError, Tunnel};
use icefield_restic::{Progress, Repository, Sandbox, WalArchive};
use icefield_spec::{Bytes, Name};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::node_target::PATH_PREFIX;
use super::tasks::{BackupContext, TaskRun};
use crate::Security;
use crate::servers::Servers;

/// The time for which a failed request for credentials is retried. It covers a leader election, and a server that lags.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// The time after which the HTTP client is replaced. A backup may outlast the node's certificate.
const CLIENT_LIFETIME: Duration = Duration::from_secs(60);

/// A repository, with the tunnel that leads to it.
pub(super) struct RepositoryConnection {
    pub(super) repository: Repository,
    pub(super) tunnel: Tunnel,
}

impl RepositoryConnection {
    /// Opens the repository of a task.
    pub(super) async fn of(run: &TaskRun) -> Result<Self, BackupFailure> {
        let password = fetch_password(&run.context, run.task.repository.id).await?;
        let access = if matches!(run.task.action, BackupAction::Backup { .. }) { Access::Append } else { Access::Read };
        let Self { repository, tunnel } =
            Self::open(&run.context, &run.task.repository, password, access, &run.scratch()).await?;
        let progress = run.progress.clone();
        let report = move |restic: Progress| progress.send_modify(|progress| progress.copied = Bytes::new(restic.done));
        Ok(Self { repository: repository.with_progress(report), tunnel })
    }

    pub(super) async fn open(
        context: &BackupContext,
        planned: &PlannedRepository,
        password: SecretValue,
        access: Access,
        scratch: &Path,
    ) -> Result<Self, BackupFailure> {
        let upstream = Arc::new(Upstream {
            security: context.security.clone(),
            servers: context.servers.clone(),
            node: context.node.clone(),
            repository: planned.id,
            location: planned.location.clone(),
            client: Mutex::default(),
        });
        let tunnel = Tunnel::open(access, move |request| Arc::clone(&upstream).forward(request)).await?;
        // The fleet's repositories need a sandbox too: a compromised node may have written them.
        let sandbox = if planned.is_tenant_target { Sandbox::Required } else { Sandbox::Preferred };
        let repository = Repository::new(tunnel.location(), password, &scratch.join("restic"));
        Ok(Self { repository: repository.with_search_path(&context.tool_path).with_sandbox(sandbox), tunnel })
    }

    pub(super) async fn wal(&self) -> Result<WalArchive<'_>, BackupFailure> {
        Ok(WalArchive { tunnel: &self.tunnel, key: self.repository.wal_key().await? })
    }
}

/// The machine that serves a repository: the node that stores it, or else the server that gets this node's heartbeats.
struct Upstream {
    security: Security,
    servers: Servers,
    /// This node.
    node: Name,
    repository: RepositoryId,
    location: RepositoryLocation,
    /// The HTTP client, and the time of its creation.
    client: Mutex<Option<(Http, Instant)>>,
}

impl Upstream {
    async fn forward(self: Arc<Self>, request: RestRequest) -> Response {
        let client = self.client();
        let response = match &self.location {
            RepositoryLocation::Node { node, url } => {
                let response = request.forward(&client, &format!("{url}{PATH_PREFIX}{}/", self.repository)).await;
                response.map_err(|reason| StoreError::unreachable(format!("node {node}: {reason}")))
            }
            RepositoryLocation::External => self.ask_server(&client, request).await.map_err(StoreError::interrupted),
        };
        response.unwrap_or_else(|error| error.into_response())
    }

    async fn ask_server(&self, client: &reqwest::Client, request: RestRequest) -> Result<Response, String> {
        let server = || {
            let servers = self.servers.client();
            servers.servers().get(servers.preferred()).cloned()
        };
        let used = server().ok_or("no server is known")?;
        let path = ReadBackupFile::OPERATION.path.replace("{node}", self.node.as_str());
        let prefix = format!("{used}{}?path=", path.replace("{id}", &self.repository.to_string()));
        // A frozen server would never respond. restic repeats the request.
        let replaced = async {
            while server().as_ref() == Some(&used) {
                sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            response = request.forward(client, &prefix) => response.map_err(|reason| format!("{used}: {reason}")),
            () = replaced => Err(format!("the agent has left the server {used}")),
        }
    }

    fn client(&self) -> reqwest::Client {
        // On a shared connection, large bodies would delay heartbeats.
        let options = HttpOptions { separate_connections: true, connect: CONNECT_TIMEOUT, ..HttpOptions::default() };
        let create = || match &self.location {
            RepositoryLocation::Node { node, .. } => self.security.node_http_client(options, node),
            RepositoryLocation::External => self.security.separate_server_client(options),
        };
        let mut client = self.client.lock();
        client.take_if(|(_, created)| created.elapsed() >= CLIENT_LIFETIME);
        client.get_or_insert_with(|| (create(), Instant::now())).0.client()
    }
}

pub(super) async fn fetch_password(context: &BackupContext, id: RepositoryId) -> Result<SecretValue, BackupFailure> {
    let start = Instant::now();
    loop {
        let client = context.servers.connected().await;
        match client.call(GetTaskCredentials, [&context.node, &id], &()).await {
            Ok(credentials) => return Ok(credentials.password),
            // Only the last error is reported.
            Err(_) if start.elapsed() < CREDENTIALS_TIMEOUT => sleep(RETRY_DELAY).await,
            Err(error) => {
                let cause = if error.is_transient() { BackupCause::Interrupted } else { BackupCause::AccessDenied };
                return Err(BackupFailure::new(cause, format!("cannot fetch the repository's credentials: {error}")));
            }
        }
    }
}
