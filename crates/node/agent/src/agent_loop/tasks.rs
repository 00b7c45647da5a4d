use std::future::pending;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::Instrument;

use super::AgentEvent;
use crate::outbox::Outbox;

/// The tasks that the loop has spawned for its replicas. They are aborted when it is dropped.
pub(super) struct Tasks {
    running: JoinSet<()>,
    events: mpsc::UnboundedSender<AgentEvent>,
}

impl Tasks {
    /// Creates an empty set of tasks that report to `events`.
    pub(super) fn new(events: mpsc::UnboundedSender<AgentEvent>) -> Self {
        Self { running: JoinSet::new(), events }
    }

    /// Returns an outbox whose events reach the loop as `wrap` makes them.
    pub(super) fn outbox<T: 'static>(&self, wrap: fn(T) -> AgentEvent) -> Outbox<T> {
        Outbox::new(&self.events, wrap)
    }

    /// Starts a task whose result is reported to the loop.
    pub(super) fn spawn(&mut self, task: impl Future<Output = AgentEvent> + Send + 'static) {
        let events = self.outbox(|event| event);
        let task = task.in_current_span();
        self.running.spawn(async move {
            events.send(task.await);
        });
    }

    /// Waits for any task to finish; forever if none is running.
    pub(super) async fn wait_any(&mut self) {
        match self.running.join_next().await {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::error!(%error, "a task of the agent failed; this is a bug in Icefield"),
            None => pending().await,
        }
    }
}
