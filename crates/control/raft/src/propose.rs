use std::future::Future;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use icefield_cluster::Applied;
use icefield_cluster::state::Proposal;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::ProgressResponder;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::types::{Batch, Raft};
use crate::disk_space::DiskFull;
use crate::state_machine::Shared;

/// The reason why a command was not applied, or is not known to have been.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This server is not the leader. The command was not applied.
    #[error("not the leader")]
    NotLeader,
    /// The leader changed, or quorum was lost. The command may or may not have been applied.
    #[error("timed out waiting for the commit; the change may or may not have been applied")]
    Unknown,
    /// There is no quorum, so this server cannot confirm its leadership. The command was not applied.
    #[error("no quorum: most servers are unreachable")]
    Unconfirmed,
    /// This server's disk is nearly full. The command was not applied.
    #[error(transparent)]
    Full(#[from] DiskFull),
    /// The proposal queue is full, so the command was rejected.
    #[error("the proposal queue is full")]
    Overloaded,
    /// This server's Raft has stopped.
    #[error("this server has stopped: {0}")]
    Stopped(String),
}

/// Batches commands into log entries (group commit). Commands that arrive during a write share one entry and one fsync.
#[derive(Debug, Clone)]
pub(super) struct Proposer {
    queue: mpsc::Sender<PendingProposal>,
}

#[derive(Debug)]
struct PendingProposal {
    command: String,
    reply: oneshot::Sender<Result<Applied, ProposeError>>,
}

impl Proposer {
    /// The timeout for a command to be applied.
    const TIMEOUT: Duration = Duration::from_secs(8);
    /// The capacity of the proposal queue. When it is full, this server's own commands wait, and those of clients are rejected.
    const QUEUE_CAPACITY: usize = 4_096;
    /// The maximum number of commands in one entry.
    const MAX_COMMANDS: usize = 1_024;
    /// The size in bytes at which a batch is full.
    const MAX_BATCH_BYTES: usize = 1 << 20;
    /// The maximum number of entries that are written at the same time. While followers write one, the leader writes
    /// the next.
    const MAX_IN_FLIGHT: usize = 2;

    /// Creates a proposer and the future that drives it.
    pub(super) fn new(raft: Raft, shared: Shared) -> (Self, impl Future<Output = ()>) {
        let (queue, proposals) = mpsc::channel(Self::QUEUE_CAPACITY);
        (Self { queue }, run(raft, shared, proposals))
    }

    /// Replicates a command and waits until it is applied.
    pub(super) async fn propose(&self, proposal: &Proposal) -> Result<Applied, ProposeError> {
        let (waiting, response) = waiting(proposal)?;
        self.queue.send(waiting).await.map_err(|_| stopped())?;
        Self::applied(response).await
    }

    /// Proposes a command, but rejects it if the queue is full.
    pub(super) async fn try_propose(&self, proposal: &Proposal) -> Result<Applied, ProposeError> {
        let (waiting, response) = waiting(proposal)?;
        self.queue.try_send(waiting).map_err(|error| match error {
            TrySendError::Full(_) => ProposeError::Overloaded,
            TrySendError::Closed(_) => stopped(),
        })?;
        Self::applied(response).await
    }

    async fn applied(response: ResponseSender) -> Result<Applied, ProposeError> {
        match tokio::time::timeout(Self::TIMEOUT, response).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
        }
    }
}

type ResponseSender = oneshot::Receiver<Result<Applied, ProposeError>>;

fn waiting(proposal: &Proposal) -> Result<(PendingProposal, ResponseSender), ProposeError> {
    let command = serde_json::to_string(proposal).map_err(|error| ProposeError::Stopped(error.to_string()))?;
    let (reply, response) = oneshot::channel();
    Ok((PendingProposal { command, reply }, response))
}

fn stopped() -> ProposeError {
    ProposeError::Stopped("shutting down".into())
}

async fn run(raft: Raft, shared: Shared, mut proposals: mpsc::Receiver<PendingProposal>) {
    let mut in_flight = FuturesUnordered::new();
    let mut earliest = Instant::now();
    loop {
        let next = async {
            if earliest > Instant::now() {
                tokio::time::sleep_until(earliest).await;
            }
            proposals.recv().await
        };
        tokio::select! {
            // The branches are polled in a fixed order, so that simulations are reproducible.
            biased;
            Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
            first = next, if in_flight.len() < Proposer::MAX_IN_FLIGHT => {
                let Some(first) = first else { return };
                let mut bytes = first.command.len();
                let mut batch = vec![first];
                while batch.len() < Proposer::MAX_COMMANDS
                    && bytes < Proposer::MAX_BATCH_BYTES
                    && let Ok(proposal) = proposals.try_recv()
                {
                    bytes += proposal.command.len();
                    batch.push(proposal);
                }
                in_flight.push(submit(raft.clone(), batch));
                earliest = Instant::now() + shared.pause().await;
            }
        }
    }
}

async fn submit(raft: Raft, proposals: Vec<PendingProposal>) {
    let result = match Batch::of(proposals.iter().map(|proposal| proposal.command.as_str())) {
        Ok(batch) => write(&raft, batch).await,
        Err(error) => Err(ProposeError::Stopped(error.to_string())),
    };
    // A caller that has stopped waiting does not need the result.
    match result {
        Ok(applied) => {
            for (proposal, applied) in proposals.into_iter().zip(applied) {
                drop(proposal.reply.send(Ok(applied)));
            }
        }
        Err(error) => {
            for proposal in proposals {
                drop(proposal.reply.send(Err(error.clone())));
            }
        }
    }
}

async fn write(raft: &Raft, batch: Batch) -> Result<Vec<Applied>, ProposeError> {
    /// The time for which a leader waits for a quorum to acknowledge it again.
    const QUORUM_TIMEOUT: Duration = Duration::from_secs(4);
    const RETRY_INTERVAL: Duration = Duration::from_millis(10);
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    loop {
        let (responder, response) = ProgressResponder::complete_only();
        let sent = raft.client_write_ff(batch.clone(), Some(responder)).await;
        sent.map_err(|fatal| ProposeError::Stopped(fatal.to_string()))?;
        match response.await {
            Ok(Ok(response)) => return Ok(response.data),
            // The entry is not in the log. The followers may only be slow, or the election just over.
            Ok(Err(ClientWriteError::ForwardToLeader(to))) if to.reason == ForwardReason::LeaseExpired => {
                if Instant::now() >= deadline {
                    return Err(ProposeError::Unconfirmed);
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => return Err(ProposeError::NotLeader),
            // Another server may still have the entry, and commit it.
            Ok(Err(ClientWriteError::LogEntryDiscarded(_))) | Err(_) => return Err(ProposeError::Unknown),
            Ok(Err(error)) => return Err(ProposeError::Stopped(error.to_string())),
        }
    }
}
