//! Deletes the expired snapshots of volumes. Only the leader does, because nodes can only append.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::response::{IntoResponse as _, Response};
use icefield_api::{BackupCause, BackupFailure, SERVER_REPOSITORIES_PATH};
use icefield_cluster::Command;
use icefield_cluster::state::{BackupStep, RetentionTask};
use icefield_fs::RESERVED_BYTES;
use icefield_plan::{BackupTaskId, SnapshotId};
use icefield_raft::{DirectoryDisk, Disk as _, Leader};
use icefield_restic::rest::{Access, RestRequest, StoreError, Tunnel};
use icefield_restic::{Repository, ResticErrorKind};
use icefield_spec::BackupTarget;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::Instrument as _;

use super::{Scratch, Targets, remove};
use crate::context::Context;

/// The interval between two looks at the tasks, and at the free disk space.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of repositories that are pruned at once. Each team gets one, because a tenant controls how long its own takes.
const MAX_RUNNING: usize = 4;

/// Applies the retention whenever this server is the leader, until cancelled. `data` is the server's directory.
#[tracing::instrument(name = "retention", skip_all)]
pub(crate) async fn run(context: Arc<Context>, targets: Arc<Targets>, data: PathBuf) {
    // restic runs in another working directory.
    let scratch = Scratch::clear(std::path::absolute(&data).unwrap_or(data).join("retention.tmp"));
    let mut running: Vec<(Option<String>, JoinSet<()>)> = Vec::new();
    loop {
        sleep(POLL_INTERVAL).await;
        running.retain_mut(|(_, work)| work.try_join_next().is_none());
        let state = context.group.state().await;
        targets.close_unused(&state);
        for task in state.retention_tasks().into_iter().filter(|_| is_leader(&context)) {
            if running.len() < MAX_RUNNING && running.iter().all(|(team, _)| *team != task.team) {
                let team = task.team.clone();
                // A set aborts its task when it is dropped.
                let mut work = JoinSet::new();
                let scratch = scratch.0.join(task.id.to_string());
                work.spawn(complete(Arc::clone(&context), Arc::clone(&targets), task, scratch).in_current_span());
                running.push((team, work));
            }
        }
    }
}

fn is_leader(context: &Context) -> bool {
    matches!(*context.group.leader().borrow(), Leader::Me(_))
}

/// Runs a task, and records its result. If this server is no longer the leader by then, the next one repeats it.
async fn complete(context: Arc<Context>, targets: Arc<Targets>, task: RetentionTask, scratch: PathBuf) {
    let id = task.id;
    let repository = task.repository.id;
    let deleted = prune(&context, &targets, Arc::new(task), &scratch).await;
    // restic's cache can have many files. If this fails, the next start deletes them.
    let _ = icefield_raft::blocking(move || remove(&scratch)).await;
    if let Err(error) = &deleted {
        tracing::warn!(%repository, %error, "cannot delete expired snapshots");
    }
    let step = BackupStep::FinishRetention(id, deleted);
    while is_leader(&context)
        && context.group.propose(Command::Backup { at: context.clock.now(), step: step.clone() }).await.is_err()
    {
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the confirmed snapshots that the repository no longer has afterwards.
async fn prune(
    context: &Arc<Context>,
    targets: &Arc<Targets>,
    task: Arc<RetentionTask>,
    scratch: &Path,
) -> Result<Vec<SnapshotId>, BackupFailure> {
    let key = context.vault.recovery_key_of(&*context.group.state().await, task.repository.key_generation);
    let key = key.map_err(|error| BackupFailure::new(BackupCause::WrongKey, error.to_string()))?;
    let tunnel = open_tunnel(context, targets, &task).await?;
    let repository = Repository::new(tunnel.location(), key.password(&task.repository.id.to_string()), scratch);
    let delete = async {
        let existing: BTreeSet<String> =
            repository.snapshots().await?.into_iter().map(|snapshot| snapshot.id).collect();
        let obsolete = task.obsolete(|id| existing.contains(id.as_str()));
        let expired = Vec::from_iter(obsolete.iter().map(SnapshotId::as_str).filter(|id| existing.contains(*id)));
        if !expired.is_empty() {
            match repository.delete_snapshots(&expired).await {
                Err(error) if error.kind == ResticErrorKind::Locked => {
                    tracing::warn!(%error, "retention is postponed until the next backup");
                    return Ok(Vec::new());
                }
                deleted => deleted?,
            }
        }
        if let Some(oldest) = task.oldest_base(|id| existing.contains(id.as_str())) {
            icefield_restic::delete_wal_before(&tunnel, oldest).await?;
        }
        Ok(obsolete)
    };
    let result = tokio::select! {
        result = delete => result.map_err(|failure| tunnel.explain(failure)),
        failure = until_interrupted(context, task.id, scratch) => Err(failure),
    };
    // The lock of a killed restic would block backups for 30 minutes.
    if result.is_err()
        && let Err(error) = repository.remove_stale_locks().await
    {
        tracing::warn!(%error, "cannot remove the repository's lock");
    }
    result
}

async fn open_tunnel(
    context: &Arc<Context>,
    targets: &Arc<Targets>,
    task: &Arc<RetentionTask>,
) -> Result<Tunnel, BackupFailure> {
    let context = Arc::clone(context);
    let targets = Arc::clone(targets);
    let task = Arc::clone(task);
    let agent = match &task.repository.target {
        BackupTarget::Node { node: Some(node) } => {
            let url = context.group.state().await.agent_url(node);
            let url =
                url.ok_or_else(|| BackupFailure::new(BackupCause::Unreachable, format!("node {node} has no URL")))?;
            Some((context.agent(node), format!("{url}{SERVER_REPOSITORIES_PATH}{}/", task.repository.id)))
        }
        _ => None,
    };
    Tunnel::open(Access::Full, move |request| {
        serve(Arc::clone(&context), Arc::clone(&targets), Arc::clone(&task), agent.clone(), request)
    })
    .await
}

/// Serves a request of this server's restic. `agent` is the client and the URL for a repository on a node.
async fn serve(
    context: Arc<Context>,
    targets: Arc<Targets>,
    task: Arc<RetentionTask>,
    agent: Option<(reqwest::Client, String)>,
    request: RestRequest,
) -> Response {
    // A former leader may not know that it is one. It must not delete what a later backup uses.
    if request.needed_access() > Access::Read
        && !context.state().await.is_ok_and(|state| state.awaits_retention(task.id))
    {
        return StoreError::interrupted("this server is no longer the leader, or the task was cancelled")
            .into_response();
    }
    let response = match agent {
        Some((client, url)) => request.forward(&client, &url).await.map_err(StoreError::unreachable),
        None => {
            let response = targets.respond(&context, task.id, &task.repository, Access::Full, request).await;
            response.map_err(StoreError::denied)
        }
    };
    response.unwrap_or_else(|error| error.into_response())
}

/// Waits until restic must stop. Its cache is on the disk of the Raft log, and others choose how large it gets.
async fn until_interrupted(context: &Context, task: BackupTaskId, scratch: &Path) -> BackupFailure {
    let disk = DirectoryDisk::open(scratch.to_owned());
    while is_leader(context) && context.group.state().await.awaits_retention(task) {
        if disk.as_ref().is_ok_and(|disk| disk.free().is_ok_and(|free| free < RESERVED_BYTES)) {
            return BackupFailure::new(BackupCause::DiskFull, "the leader's disk has no space for restic's cache");
        }
        sleep(POLL_INTERVAL).await;
    }
    BackupFailure::new(BackupCause::Interrupted, "the leader has changed, or the task was cancelled")
}
