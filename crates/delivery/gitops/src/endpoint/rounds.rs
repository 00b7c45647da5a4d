//! Schedules GitOps syncs. Every endpoint polls for due syncs, and the first to claim one runs it.

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use icefield_api::operations::{ListGitopsSources, StepSync};
use icefield_api::{GitopsSources, SyncStep};
use icefield_spec::{Name, StackName};

use super::{ConcurrencyLimit, Endpoint, Principal};
use crate::Task;

/// The maximum number of concurrent syncs, in total and per team.
const MAX_CONCURRENT_SYNCS: (usize, usize) = (12, 4);
/// The interval between evictions of unused caches.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);

/// Runs GitOps syncs until the future is dropped.
pub async fn run_sync_loop(endpoint: Arc<Endpoint>) {
    let rounds: ConcurrencyLimit<Option<Name>> = ConcurrencyLimit::new(MAX_CONCURRENT_SYNCS.0, MAX_CONCURRENT_SYNCS.1);
    let mut cleaned: Option<Instant> = None;
    loop {
        match endpoint.client().call(ListGitopsSources, [], &()).await {
            Ok(sources) => start_due(&endpoint, &rounds, sources).await,
            Err(error) => tracing::debug!(%error, "cannot list GitOps sources"),
        }
        if cleaned.is_none_or(|at| at.elapsed() > CLEANUP_INTERVAL) {
            let directories = endpoint.directories.clone();
            tokio::task::spawn_blocking(move || directories.remove_unused());
            cleaned = Some(Instant::now());
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn start_due(
    endpoint: &Endpoint,
    rounds: &ConcurrencyLimit<Option<Name>>,
    GitopsSources { now, mut sources, .. }: GitopsSources,
) {
    sources.retain(|status| status.ticket.map_or(status.due, |ticket| ticket.until) <= now);
    sources.sort_by_key(|status| status.due);
    for stack in sources.into_iter().map(|status| status.stack) {
        let Some(permit) = rounds.take(stack.as_ref().map(StackName::team).cloned()) else { continue };
        let Ok(ticket) = icefield_pki::random_bytes().map(|bytes| u64::from_le_bytes(bytes) >> 11) else { return };
        // Another endpoint may have claimed it first.
        if endpoint.client().call(StepSync, [], &SyncStep::Claim { stack: stack.clone(), ticket }).await.is_err() {
            continue;
        }
        match endpoint.start(
            &Principal(None),
            Task::Sync { stack, ticket },
            [Stdio::null(), Stdio::null(), Stdio::inherit()],
        ) {
            Ok(session) => drop(tokio::spawn(async move {
                session.wait().await;
                drop(permit);
            })),
            Err(error) => tracing::warn!(%error, "cannot start GitOps sync"),
        }
    }
}
