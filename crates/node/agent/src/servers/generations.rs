use std::time::Duration;

use icefield_client::{ClientError, TracedGeneration};
use icefield_plan::{Generation, GenerationNumber};
use icefield_runtime::time::wait_at_most;
use icefield_spec::Name;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Servers, retry_delay};
use crate::Timings;
use crate::outbox::Outbox;

/// A generation that a server has sent, or the reason why it cannot be parsed.
pub(crate) type Offered = Result<Box<TracedGeneration>, String>;

/// Long-polls the servers for the node's newest generation.
pub(crate) struct GenerationWatcher {
    pub(crate) servers: Servers,
    pub(crate) node: Name,
    pub(crate) timings: Timings,
    /// The agent's current generation number.
    pub(crate) own: watch::Receiver<GenerationNumber>,
    /// The newest generation number according to heartbeat responses.
    pub(crate) newest: watch::Receiver<GenerationNumber>,
}

impl GenerationWatcher {
    /// The request timeout once a newer generation is known to exist.
    const STALE_REQUEST_TIMEOUT: Duration = Duration::from_millis(300);
    /// The number of such timeouts after which the agent fails over, because the server is lagging.
    const MAX_RETRIES: u32 = 5;

    pub(crate) async fn run(mut self, events: Outbox<Offered>) {
        let mut failures = 0;
        let mut repeated = 0;
        // The last generation received. The server omits its units from the next one.
        let mut last: Option<Generation> = None;
        loop {
            let client = self.servers.connected().await;
            let sent = Instant::now();
            let own = *self.own.borrow_and_update();
            let known = last.as_ref().map(Generation::known_units).unwrap_or_default();
            let wait = self.timings.wait.max(icefield_client::HeartbeatBackoff::long_poll(self.servers.interval()));
            let answer = tokio::select! {
                answer = client.traced_node_config(&self.node, (own, known), wait) => answer,
                () = self.servers.wait_for_failover() => continue,
                () = overdue(&mut self.newest, own, self.servers.scale_interval(Self::STALE_REQUEST_TIMEOUT)) => {
                    // Either the server is unresponsive, or its response was just about to arrive.
                    tracing::debug!(%own, "timed out waiting for a newer generation");
                    repeated += 1;
                    if repeated % Self::MAX_RETRIES == 0 {
                        self.servers.fail_over();
                    }
                    continue;
                }
            };
            match answer {
                Ok(Some((generation, spans))) if generation.number != own => {
                    failures = 0;
                    repeated = 0;
                    last = match last {
                        Some(last) => generation.restore_omitted_units(&last),
                        None => Some(generation),
                    };
                    // If the node config cannot be reconstructed from the cached units, the next request fetches it in full.
                    let Some(generation) = last.clone().map(|generation| (generation, spans)) else { continue };
                    events.send(Ok(Box::new(generation)));
                    // The next request has this generation's number, once the agent has accepted it. If the agent refuses it, this
                    // pauses.
                    wait_at_most(self.timings.retry, self.own.changed()).await;
                }
                Ok(_) => {
                    failures = 0;
                    // There is no node config yet, or no newer one. A server that responds immediately instead of waiting must not be
                    // flooded.
                    if sent.elapsed() < self.timings.retry {
                        self.delay(own, self.timings.retry).await;
                    }
                }
                Err(error) => {
                    if let ClientError::InvalidResponse { reason, .. } = &error {
                        events.send(Err(reason.clone()));
                    }
                    tracing::warn!(throttled = true, %error, "cannot fetch the generation; retrying");
                    self.delay(own, retry_delay(self.timings.retry, failures)).await;
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    /// Waits for `length`, or for a quarter of that if a newer generation is known to exist.
    async fn delay(&mut self, own: GenerationNumber, length: Duration) {
        tokio::select! {
            () = sleep(length) => {}
            // Without the sleep, a newer generation that is already known would end every pause at once.
            () = async {
                if has_newer(&mut self.newest, own).await {
                    sleep(length / 4).await;
                }
            } => {}
        }
    }
}

/// Waits until a heartbeat response reports a generation newer than `own`. Returns false if the channel is closed.
async fn has_newer(newest: &mut watch::Receiver<GenerationNumber>, own: GenerationNumber) -> bool {
    newest.wait_for(|newest| *newest > own).await.is_ok()
}

/// Waits until a generation newer than `own` has been known for `time`.
async fn overdue(newest: &mut watch::Receiver<GenerationNumber>, own: GenerationNumber, time: Duration) {
    if !has_newer(newest, own).await {
        std::future::pending::<()>().await;
    }
    sleep(time).await;
}
