use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use icefield_api::{ReplicaState, Status};
use icefield_client::Client;
use icefield_command::rollout::LogSource;
use icefield_spec::{ReplicaIndex, Revision, ServiceName};
use tokio::sync::{mpsc, watch};

/// Sends a note with the last log lines when a service crashes, or a job fails. A crash loop gets one note.
pub(super) async fn report_crashes(
    client: Client,
    mut statuses: watch::Receiver<Option<Status>>,
    notes: mpsc::UnboundedSender<String>,
) {
    let mut before = BTreeMap::new();
    while statuses.changed().await.is_ok() {
        let now = statuses.borrow_and_update().as_ref().map(crashes).unwrap_or_default();
        // A restart with a changed script counts from zero again, and so begins a new loop.
        let continues = |crash: &&Crash| before.get(&crash.of_loop()).is_some_and(|earlier| crash.restarts >= *earlier);
        let (known, new): (Vec<&Crash>, _) = now.iter().partition(continues);
        // The other replicas most likely have the same fault.
        let mut reported: BTreeSet<_> = known.iter().map(|crash| &crash.source.name).collect();
        for Crash { source, reason, .. } in new {
            if reported.insert(&source.name) {
                let mut lines = vec![format!("{}/{}: {reason}", source.name, source.index)];
                lines.extend(source.tail(&client).await);
                // Without a receiver, the cluster is stopping.
                let _ = notes.send(lines.join("\n"));
            }
        }
        before = now.iter().map(|crash| (crash.of_loop(), crash.restarts)).collect();
    }
}

/// The last crash of a replica, or the failed run of a job.
struct Crash {
    source: LogSource,
    revision: Revision,
    /// `None` for a job, all of whose runs count as one loop.
    restarts: Option<u32>,
    reason: String,
}

impl Crash {
    /// Returns what the crashes of one loop have in common.
    fn of_loop(&self) -> (ServiceName, Option<ReplicaIndex>, Revision) {
        (self.source.name.clone(), self.restarts.map(|_| self.source.index), self.revision)
    }
}

/// Returns the crashes of all replicas and jobs.
fn crashes(status: &Status) -> Vec<Crash> {
    let services = status.services.iter().flat_map(|service| {
        // A replica that has worked is restarted so quickly that its failed state may never be reported.
        let crashed = service.replicas.iter().filter(|replica| {
            let has_crashed = replica.restarts > 0 || replica.state == ReplicaState::Failed;
            has_crashed && replica.revision == Some(service.revision)
        });
        crashed.filter_map(|replica| {
            Some(Crash {
                source: LogSource { name: service.name.clone(), index: replica.index, node: replica.node.clone() },
                revision: service.revision,
                restarts: Some(replica.restarts),
                reason: replica.message.clone()?,
            })
        })
    });
    let jobs = status.jobs.iter().filter_map(|job| {
        let run = job.last.as_ref().filter(|run| run.outcome == Some(icefield_api::RunOutcome::Failed))?;
        let attempt = run.attempts.last()?;
        let source = LogSource { name: job.name.clone(), index: attempt.index, node: attempt.node.clone() };
        Some(Crash { source, revision: run.revision, restarts: None, reason: run.message.clone() })
    });
    services.chain(jobs).collect()
}

/// Sends a note when a service exceeds its memory limit, once for each limit. Without root, nothing enforces it here.
pub(super) async fn report_excess_memory(client: Client, notes: mpsc::UnboundedSender<String>) {
    const INTERVAL: Duration = Duration::from_secs(3);
    let mut reported = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        // There may be an election.
        let Ok(usage) = client.usage(None).await else { continue };
        for used in usage.nodes.into_iter().flat_map(|node| node.replicas) {
            let Some(limit) = used.memory_limit.filter(|limit| used.memory > *limit) else { continue };
            if reported.insert(used.replica.service.clone(), limit) != Some(limit) {
                let memory = crate::render::amount(used.memory);
                let _ = notes.send(format!(
                    "{} uses {memory}, over its limit of {limit}: a real node would kill it; raise its `memory`",
                    used.replica
                ));
            }
        }
    }
}
