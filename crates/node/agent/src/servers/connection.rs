use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use icefield_backoff::Backoff;
use icefield_client::Client;
use icefield_spec::Name;
use tokio::sync::watch;

use super::Security;

/// The agent's connection to the servers, with failover.
///
/// A client fails over to the next server when it cannot connect, but keeps waiting for one that accepts a request and never responds
/// (frozen or partitioned). An agent cannot wait while its lease expires, so it then switches to a new client that starts with another
/// server.
#[derive(Debug, Clone)]
pub(crate) struct Servers {
    current: watch::Sender<Client>,
    /// Derived from the node's name; selects its preferred server.
    server_offset: usize,
    /// The heartbeat interval; `None` while heartbeats fail.
    interval: watch::Sender<Option<Duration>>,
    /// Changed when the next heartbeat needs the leader's response.
    leader_requests: watch::Sender<()>,
    /// True while the agent gets endpoint changes from a watch rather than from heartbeats.
    follows_endpoints: Arc<AtomicBool>,
    /// The URL of the leader, while the server in use asks the agent to move there.
    leader: watch::Sender<Option<String>>,
}

impl Servers {
    /// Creates a connection to the servers at these URLs. Each `node` sticks to one of them, so that a large fleet is spread evenly.
    pub(crate) fn new(urls: &[String], security: &Security, node: &Name) -> Self {
        let server_offset = BuildHasherDefault::<DefaultHasher>::default().hash_one(node) as usize >> 1;
        let client =
            Client::over(security.server_http_client(), urls.iter().cloned()).sticky().starting_with(server_offset);
        Self {
            current: watch::Sender::new(client),
            server_offset,
            interval: watch::Sender::new(None),
            leader_requests: watch::Sender::new(()),
            follows_endpoints: Arc::default(),
            leader: watch::Sender::new(None),
        }
    }

    /// Waits until heartbeats succeed, and returns the client. So after an outage only heartbeats reconnect, with their backoff.
    pub(crate) async fn connected(&self) -> Client {
        // The sender is part of `self`, so this cannot fail.
        let _ = self.interval.subscribe().wait_for(Option::is_some).await;
        self.client()
    }

    /// Sets the heartbeat interval, or `None` while heartbeats fail.
    pub(crate) fn set_interval(&self, interval: Option<Duration>) {
        self.interval.send_if_modified(|before| std::mem::replace(before, interval) != interval);
    }

    /// Returns the heartbeat interval; zero while heartbeats fail.
    pub(crate) fn interval(&self) -> Duration {
        self.interval.borrow().unwrap_or_default()
    }

    /// Scales a polling interval with the cluster's size, by the same factor as the heartbeat interval.
    pub(crate) fn scale_interval(&self, time: Duration) -> Duration {
        time.mul_f64((self.interval().as_secs_f64() * 2.0).clamp(1.0, 40.0))
    }

    /// Triggers an immediate heartbeat that the leader must handle.
    pub(crate) fn request_leader_heartbeat(&self) {
        self.leader_requests.send_replace(());
    }

    /// Returns a receiver that is notified by [`Self::request_leader_heartbeat`].
    pub(super) fn leader_requests(&self) -> watch::Receiver<()> {
        self.leader_requests.subscribe()
    }

    /// Records whether the agent gets endpoint changes from a watch rather than from heartbeats.
    pub(crate) fn set_follows_endpoints(&self, follows: bool) {
        self.follows_endpoints.store(follows, Ordering::Relaxed);
    }

    pub(super) fn follows_endpoints(&self) -> bool {
        self.follows_endpoints.load(Ordering::Relaxed)
    }

    /// Returns the current client, which prefers the last server known to be reachable.
    pub(crate) fn client(&self) -> Client {
        self.current.borrow().clone()
    }

    /// Switches to the servers at these URLs.
    pub(crate) fn set_urls(&self, urls: Vec<String>) {
        let client = self.client();
        if urls != *client.servers() {
            tracing::info!(servers = urls.join(" "), "the server list changed");
            client.set_servers(urls);
            self.current.send_replace(client.starting_with(self.server_offset));
        }
    }

    /// Fails over to the next server, because the current one is unresponsive.
    pub(crate) fn fail_over(&self) {
        self.current.send_modify(|client| {
            // In-flight requests must not steer the new client back to the unresponsive server.
            *client = client.clone().starting_with(client.preferred() + 1);
        });
    }

    /// Records the leader that the last response to a heartbeat names.
    pub(super) fn set_leader(&self, url: Option<&String>) {
        if self.leader.borrow().as_ref() != url {
            self.leader.send_replace(url.cloned());
        }
    }

    /// Reconnects to the leader whenever a server redirects the agent there. Runs until cancelled.
    ///
    /// It waits a few seconds first, to spare a new leader a thundering herd. It also probes the leader, so that no heartbeat is lost to
    /// one that this node cannot reach.
    pub(crate) async fn track_leader(self) {
        const MOVE_DELAY: Backoff = Backoff::new(Duration::from_secs(8), Duration::from_secs(300));
        const WAIT_TIMEOUT: Duration = Duration::from_secs(1);
        let mut named = self.leader.subscribe();
        let mut retries = 0;
        loop {
            let leader = named.borrow_and_update().clone();
            let moved = async {
                let Some(leader) = leader else { return std::future::pending().await };
                tokio::time::sleep(MOVE_DELAY.delay(retries)).await;
                let client = self.client();
                let urls = self.client().servers();
                let at = urls.iter().position(|url| *url == leader)?;
                (client.is_reachable(at, WAIT_TIMEOUT).await && client.servers() == urls).then_some(())?;
                self.current.send_replace(client.starting_with(at));
                Some(())
            };
            retries = tokio::select! {
                moved = moved => if moved.is_some() { 0 } else { retries + 1 },
                _ = named.changed() => 0,
            };
        }
    }

    /// Restarts pending long polls if the client has moved away from server number `before`, which it does when that server has no leader.
    pub(super) fn notify_if_server_changed(&self, before: usize) {
        self.current.send_if_modified(|client| client.preferred() != before);
    }

    /// Waits for the next failover. Pending requests should then be retried on the new server.
    pub(crate) async fn wait_for_failover(&self) {
        // The sender is part of `self`, so this cannot fail.
        let _ = self.current.subscribe().changed().await;
    }
}

/// Returns the exponential backoff after `failures` consecutive failures. It starts at `first`, and is capped at 16 times `first` or two
/// seconds.
pub(crate) fn retry_delay(first: Duration, failures: u32) -> Duration {
    const MAX_DELAY: Duration = Duration::from_secs(2);
    Backoff::new(first, MAX_DELAY.clamp(first, first * 16)).delay(failures)
}
