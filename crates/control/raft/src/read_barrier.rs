use std::future::Future;
use std::time::Duration;

use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{mpsc, oneshot};

use super::propose::ProposeError;
use super::types::Raft;
use crate::state_machine::Shared;

/// Confirms that this server is still the leader and has applied everything that was committed before the call. All callers
/// that arrive during one confirmation share the next one.
#[derive(Debug, Clone)]
pub(super) struct ReadBarrier {
    queue: mpsc::UnboundedSender<oneshot::Sender<Result<(), ProposeError>>>,
}

impl ReadBarrier {
    /// The timeout for a quorum to confirm the leader.
    const TIMEOUT: Duration = Duration::from_secs(2);

    /// Creates a read barrier and the future that drives it.
    pub(super) fn new(raft: Raft, shared: Shared) -> (Self, impl Future<Output = ()>) {
        let (queue, waiting) = mpsc::unbounded_channel();
        (Self { queue }, run(raft, shared, waiting))
    }

    /// Waits until a quorum confirms that this server is still the leader.
    pub(super) async fn confirm(&self) -> Result<(), ProposeError> {
        let (reply, response) = oneshot::channel();
        let stopped = || ProposeError::Stopped("shutting down".into());
        self.queue.send(reply).map_err(|_| stopped())?;
        response.await.map_err(|_| stopped())?
    }
}

async fn run(
    raft: Raft,
    shared: Shared,
    mut waiting: mpsc::UnboundedReceiver<oneshot::Sender<Result<(), ProposeError>>>,
) {
    let mut sharing = Vec::new();
    while waiting.recv_many(&mut sharing, usize::MAX).await > 0 {
        let is_busy = sharing.len() > 1;
        let result = confirm(&raft).await;
        for reply in sharing.drain(..) {
            drop(reply.send(result.clone()));
        }
        let pause = shared.pause().await;
        if is_busy && !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

async fn confirm(raft: &Raft) -> Result<(), ProposeError> {
    // Only acknowledgements of heartbeats after this call count, so that the read depends on no clock.
    let read_index = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(ReadBarrier::TIMEOUT);
    match tokio::time::timeout(ReadBarrier::TIMEOUT, raft.ensure_linearizable(read_index)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => Err(ProposeError::NotLeader),
        Ok(Err(RaftError::Fatal(fatal))) => Err(ProposeError::Stopped(fatal.to_string())),
        Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) | Err(_) => {
            Err(ProposeError::Unconfirmed)
        }
    }
}
