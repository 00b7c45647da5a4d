//! The topology of the cluster network that this server's agents watch.

use std::sync::Arc;
use std::time::Duration;

use icefield_api::{NetworkUpdate, NetworkWatch};
use icefield_cluster::network::Topology;
use icefield_raft::blocking;
use icefield_spec::Name;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::Relay;
use crate::error::ApiError;
use crate::relay::MAX_AGENT_WAIT;

/// The pause after a change for each agent that watches, since each needs its view computed.
const PAUSE_PER_WATCHER: Duration = Duration::from_millis(1);

/// The current topology.
#[derive(Default)]
pub(crate) struct NetworkFeed(watch::Sender<Arc<Topology>>);

impl NetworkFeed {
    /// Waits until the view of `node` supersedes the one that its agent has, or the timeout expires.
    pub(crate) async fn watch(
        &self,
        relay: &Relay,
        node: &Name,
        watch: NetworkWatch,
    ) -> Result<NetworkUpdate, ApiError> {
        let deadline = Instant::now() + watch.wait.duration().min(MAX_AGENT_WAIT);
        let mut topologies = self.0.subscribe();
        let mut shutdown_signal = relay.context.shutdown_signal.clone();
        loop {
            let view = relay.compute_limit.run(|| {
                let topology = Arc::clone(&topologies.borrow_and_update());
                topology.view(node)
            });
            if let Some((cursor, network)) = view.await
                && watch.known.is_none_or(|known| cursor.supersedes(&known))
            {
                return Ok(NetworkUpdate::Changed { cursor, network: Box::new(network) });
            }
            tokio::select! {
                _ = topologies.changed() => {}
                () = sleep_until(deadline) => return Ok(NetworkUpdate::Unchanged),
                _ = shutdown_signal.wait_for(|is_shutting_down| *is_shutting_down) => return Err(ApiError::shutting_down()),
            }
        }
    }
}

/// Keeps the topology up to date. It does so even while nobody watches, to know the terminating replicas after a failover.
#[tracing::instrument(name = "network_topology", skip_all)]
pub(super) async fn maintain(relay: Arc<Relay>) {
    let NetworkFeed(feed) = &relay.network;
    let mut changes = relay.context.group.changes();
    loop {
        changes.borrow_and_update();
        let state = relay.context.group.state().await;
        let current = Arc::clone(&feed.borrow());
        let now = relay.context.clock.now();
        if current.is_outdated(&state, now) {
            let started = Instant::now();
            match blocking(move || current.next(state, now)).await {
                Ok(next) => drop(feed.send_replace(Arc::new(next))),
                Err(error) => tracing::error!(%error, "cannot compute the cluster network; this is a bug in Icefield"),
            }
            let watchers = u32::try_from(feed.receiver_count()).unwrap_or(u32::MAX);
            sleep((started.elapsed() * 4).max(PAUSE_PER_WATCHER * watchers)).await;
        } else {
            // A reference would make the next command copy the state.
            drop(state);
        }
        let expires_in = feed.borrow().expiry().map(|expiry| (expiry - relay.context.clock.now()).duration());
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep(expires_in.unwrap_or_default()), if expires_in.is_some() => {}
        }
    }
}
