use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use icefield_api::{NodeMessage, NodeResponse};
use icefield_spec::Name;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::error::ApiError;

/// Messages that wait for the next batch. Those that come while one is in progress share the next, so the leader's speed sets the rate.
#[derive(Default)]
pub(super) struct MessageQueue {
    content: Mutex<QueueContent>,
    filled: Notify,
}

#[derive(Default)]
struct QueueContent {
    messages: VecDeque<((Name, NodeMessage), Pending)>,
    bytes: usize,
    /// The number of each node's messages.
    counts: HashMap<Name, usize>,
}

/// An agent's request that waits for the leader's response.
pub(super) struct Pending {
    pub(super) since: Instant,
    bytes: usize,
    reply: oneshot::Sender<Result<NodeResponse, ApiError>>,
}

impl Pending {
    pub(super) fn respond(self, reply: Result<NodeResponse, ApiError>) {
        // The agent may have given up.
        drop(self.reply.send(reply));
    }
}

impl QueueContent {
    fn count(&mut self, node: &Name, pending: &Pending) {
        self.bytes += pending.bytes;
        *self.counts.entry(node.clone()).or_default() += 1;
    }

    fn pop(&mut self) -> Option<((Name, NodeMessage), Pending)> {
        let (message, pending) = self.messages.pop_front()?;
        self.bytes -= pending.bytes;
        match self.counts.get_mut(&message.0) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.counts.remove(&message.0)),
        }
        Some((message, pending))
    }
}

impl MessageQueue {
    /// The maximum number of messages of one node, and the maximum number of bytes of all.
    const MAX_PER_NODE: usize = 4;
    const MAX_BYTES: usize = 128 << 20;
    /// The queueing delay above which new messages are shed. Agents would time out before the response came.
    const MAX_WAIT: Duration = Duration::from_secs(1);
    /// The maximum number of messages of a batch, and its size in bytes. A larger message goes alone.
    const BATCH: (usize, usize) = (1_024, 1 << 20);

    /// Adds a message of `bytes` bytes, or rejects it if too much is waiting. Samples are rejected first.
    pub(super) fn push(
        &self,
        node: Name,
        message: NodeMessage,
        bytes: usize,
    ) -> Result<oneshot::Receiver<Result<NodeResponse, ApiError>>, ApiError> {
        let mut content = self.content.lock();
        let longest = if matches!(message, NodeMessage::Sample(_)) { Self::MAX_WAIT / 4 } else { Self::MAX_WAIT };
        let is_long = content.messages.len() >= Self::BATCH.0 / 4
            && content.messages.front().is_some_and(|(_, oldest)| oldest.since.elapsed() > longest);
        if is_long || content.bytes + bytes > Self::MAX_BYTES || content.counts.get(&node) >= Some(&Self::MAX_PER_NODE)
        {
            return Err(ApiError::overloaded(format!(
                "{} agent messages are queued for the leader",
                content.messages.len()
            )));
        }
        let (reply, answered) = oneshot::channel();
        let pending = Pending { since: Instant::now(), bytes, reply };
        content.count(&node, &pending);
        content.messages.push_back(((node, message), pending));
        self.filled.notify_one();
        Ok(answered)
    }

    /// Returns true if the next batch would be full.
    pub(super) fn has_full_batch(&self) -> bool {
        let content = self.content.lock();
        content.messages.len() >= Self::BATCH.0 || content.bytes >= Self::BATCH.1
    }

    /// Waits until there is a message.
    pub(super) async fn wait_until_nonempty(&self) {
        while self.content.lock().messages.is_empty() {
            self.filled.notified().await;
        }
    }

    /// Takes the next batch, without the messages of agents that have given up.
    pub(super) fn take(&self) -> (Vec<(Name, NodeMessage)>, Vec<Pending>) {
        let mut content = self.content.lock();
        let mut messages = Vec::new();
        let mut all = Vec::new();
        let mut bytes = 0;
        while content.messages.front().is_some_and(|(_, next)| all.is_empty() || bytes + next.bytes <= Self::BATCH.1)
            && all.len() < Self::BATCH.0
            && let Some((message, pending)) = content.pop()
        {
            if !pending.reply.is_closed() {
                bytes += pending.bytes;
                messages.push(message);
                all.push(pending);
            }
        }
        (messages, all)
    }

    /// Returns a failed batch to the front of the queue. Requests that have waited for `time_limit`, or whose messages are used up, get
    /// the `failure`.
    pub(super) fn requeue(
        &self,
        mut messages: Vec<(Name, NodeMessage)>,
        all: Vec<Pending>,
        time_limit: Duration,
        failure: impl Fn() -> ApiError,
    ) {
        let mut content = self.content.lock();
        for pending in all.into_iter().rev() {
            match messages.pop() {
                Some(message) if pending.since.elapsed() < time_limit => {
                    content.count(&message.0, &pending);
                    content.messages.push_front((message, pending));
                }
                _ => pending.respond(Err(failure())),
            }
        }
    }
}
