//! Opens the repository of a task.

use std::time::Duration;

use icefield_api::operations::GetTaskCredentials;
use icefield_api::{BackupCause, BackupFailure, RepositoryCredentials};
use icefield_plan::RepositoryLocation;
use icefield_restic::{Location, Repository, Sandbox};
use icefield_runtime::accounts::TENANT_REQUESTS_UID;
use icefield_spec::Bytes;
use tokio::time::{Instant, sleep};

use super::node_target::{Tunnel, TunnelFault};
use super::tasks::TaskRun;

/// The time for which a failed request for credentials is retried. It covers a leader election, and a server that lags.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A repository, with the tunnel to the node that stores it.
pub(super) struct RepositoryConnection {
    pub(super) repository: Repository,
    tunnel: Option<Tunnel>,
}

impl RepositoryConnection {
    pub(super) async fn open(run: &TaskRun) -> Result<Self, BackupFailure> {
        let id = run.task.repository.to_string();
        let credentials = fetch_credentials(run).await?;
        let (location, tunnel) = match &run.task.location {
            RepositoryLocation::External(target) => (Location::of(target, &id, &credentials.secrets)?, None),
            RepositoryLocation::Node { node, url } => {
                let tunnel = Tunnel::open(&run.context.security, node, url, run.task.repository)
                    .await
                    .map_err(|error| BackupFailure::new(BackupCause::Unreachable, error.to_string()))?;
                (Location::rest(tunnel.url()), Some(tunnel))
            }
        };
        // The fleet's repositories need a sandbox too: a compromised node may have written them.
        let is_tenant_url = run.task.is_tenant_target && tunnel.is_none();
        let sandbox = if is_tenant_url { Sandbox::User(TENANT_REQUESTS_UID) } else { Sandbox::Root };
        let progress = run.progress.clone();
        let repository = Repository::new(location, credentials.password, &run.scratch().join("restic"))
            .with_search_path(&run.context.tool_path)
            .with_sandbox(sandbox)
            .with_progress(move |restic| progress.send_modify(|progress| progress.copied = Bytes::new(restic.done)));
        Ok(Self { repository, tunnel })
    }

    /// Adds the tunnel's knowledge to a failure, of which restic has seen only an HTTP status.
    pub(super) fn explain(&self, failure: BackupFailure) -> BackupFailure {
        if !matches!(failure.cause, BackupCause::Unreachable | BackupCause::Stalled | BackupCause::Other) {
            return failure;
        }
        match self.tunnel.as_ref().and_then(Tunnel::fault) {
            Some(TunnelFault::Full) => BackupFailure::new(BackupCause::TargetFull, failure.detail),
            Some(TunnelFault::Unreachable(reason)) => BackupFailure::new(BackupCause::Unreachable, reason),
            None => failure,
        }
    }
}

async fn fetch_credentials(run: &TaskRun) -> Result<RepositoryCredentials, BackupFailure> {
    let start = Instant::now();
    loop {
        let client = run.context.servers.connected().await;
        match client.call(GetTaskCredentials, [&run.context.node, &run.task.repository], &()).await {
            Ok(credentials) => return Ok(credentials),
            // Only the last error is reported.
            Err(_) if start.elapsed() < CREDENTIALS_TIMEOUT => sleep(RETRY_DELAY).await,
            Err(error) => {
                let cause = if error.is_transient() { BackupCause::Interrupted } else { BackupCause::AccessDenied };
                return Err(BackupFailure::new(cause, format!("cannot fetch the repository's credentials: {error}")));
            }
        }
    }
}
