use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::operations::WatchNetwork;
use icefield_api::{NetworkUpdate, NetworkWatch};
use icefield_backoff::jitter;
use icefield_plan::NodeNetwork;
use icefield_runtime::data::record::{self, Durability};
use icefield_spec::Name;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::servers::{Servers, retry_delay};

/// Long-polls the node's view of the cluster network, and persists it.
pub(crate) struct NetworkWatcher {
    pub(crate) servers: Servers,
    pub(crate) node: Name,
    pub(crate) file: PathBuf,
    /// The first delay after a failed request.
    pub(crate) retry: Duration,
}

impl NetworkWatcher {
    const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(60);
    /// The extra time for the response.
    const RESPONSE_GRACE: Duration = Duration::from_secs(5);

    /// Publishes the saved view and then each new one, until it is cancelled.
    pub(super) async fn run(self, views: watch::Sender<Option<Arc<NodeNetwork>>>) {
        match record::read(&self.file) {
            Ok(saved) => drop(views.send_replace(saved)),
            Err(error) => tracing::warn!(%error, "ignoring the saved cluster network; fetching it from a server"),
        }
        // A slow disk must not delay the next change.
        tokio::join!(self.save(views.subscribe()), self.poll(&views));
    }

    async fn poll(&self, views: &watch::Sender<Option<Arc<NodeNetwork>>>) {
        let mut known = None;
        let mut failures = 0;
        loop {
            let client = self.servers.connected().await;
            let wait = jitter(Self::LONG_POLL_TIMEOUT);
            let watch = NetworkWatch { known, wait: wait.into() };
            let limit = wait + self.servers.scale_interval(Self::RESPONSE_GRACE);
            let response = tokio::select! {
                response = timeout(limit, client.call(WatchNetwork, [&self.node], &watch)) => response,
                () = self.servers.wait_for_failover() => continue,
            };
            match response {
                Ok(Ok(NetworkUpdate::Changed { cursor, network })) => {
                    failures = 0;
                    known = Some(cursor);
                    views.send_replace(Some(network.into()));
                }
                // After a timeout, the request is repeated.
                Ok(Ok(NetworkUpdate::Unchanged)) | Err(_) => {}
                Ok(Err(error)) => {
                    tracing::warn!(throttled = true, %error, "cannot fetch the cluster network; using the last known one");
                    sleep(retry_delay(self.retry, failures)).await;
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    async fn save(&self, mut views: watch::Receiver<Option<Arc<NodeNetwork>>>) {
        while views.changed().await.is_ok() {
            let view = views.borrow_and_update().clone();
            let file = self.file.clone();
            if let Ok(Err(error)) = spawn_blocking(move || record::write(&file, &view, Durability::PowerLoss)).await {
                tracing::warn!(%error, "cannot save the cluster network; after a reboot, it will need a reachable server");
            }
        }
    }
}
