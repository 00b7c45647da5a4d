use std::sync::Arc;
use std::time::Duration;

use icefield_cluster::reconcile::Config;
use icefield_cluster::{EndpointCatalog, view};
use icefield_raft::{Group, Leader, blocking};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::Clock;
use crate::leader_state::LeaderState;

/// Keeps the catalog of endpoints up to date while this server is the leader and clients watch it.
pub(crate) struct CatalogUpdater {
    group: Arc<Group>,
    leader_state: Arc<LeaderState>,
    config: Config,
    clock: Clock,
    /// The endpoint catalog; `None` on a follower, and until a client first requests it.
    catalog: watch::Sender<Option<Arc<EndpointCatalog>>>,
    /// The time when a client last asked for the catalog.
    last_requested: watch::Sender<Option<Instant>>,
}

impl CatalogUpdater {
    /// The minimum time between two updates. Changes within it are sent together.
    const MIN_INTERVAL: Duration = Duration::from_millis(10);
    /// Limits updates to this fraction (1/N) of the time.
    const DUTY_CYCLE_DIVISOR: u32 = 4;
    /// The maximum number of responses a second that changes of endpoints may cause. The more clients watch, the less often changes are
    /// sent.
    const MAX_RESPONSES_PER_SECOND: u32 = 20_000;
    /// The time for which the catalog is kept up to date after a client last asked for it.
    const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

    pub(crate) fn new(group: Arc<Group>, leader_state: Arc<LeaderState>, config: Config, clock: Clock) -> Self {
        let catalog = watch::Sender::new(None);
        let last_requested = watch::Sender::new(None);
        Self { group, leader_state, config, clock, catalog, last_requested }
    }

    /// Returns the catalog and its changes, and keeps the catalog up to date from now on.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<EndpointCatalog>>> {
        self.last_requested.send_replace(Some(Instant::now()));
        self.catalog.subscribe()
    }

    /// Maintains the catalog whenever this server is the leader. Returns only when Raft shuts down.
    #[tracing::instrument(name = "endpoint_catalog", skip_all)]
    pub(crate) async fn run(&self) {
        let mut leader = self.group.leader();
        loop {
            let now = match leader.wait_for(|leader| matches!(leader, Leader::Me(_))).await {
                Ok(leader) => leader.clone(),
                Err(_) => return,
            };
            let Leader::Me(term) = now else { continue };
            let mut while_leading = self.group.leader();
            tokio::select! {
                _ = while_leading.wait_for(|leader| *leader != now) => {}
                () = self.maintain(term) => {}
            }
            self.catalog.send_replace(None);
        }
    }

    async fn maintain(&self, term: u64) {
        let mut catalog = EndpointCatalog::new(term);
        let mut last_requested = self.last_requested.subscribe();
        let mut changes = self.group.changes();
        let mut observation_changes = self.leader_state.observation_changes();
        self.await_reports().await;
        loop {
            let is_wanted = |last_requested: &Option<Instant>| {
                last_requested.is_some_and(|last_requested| last_requested.elapsed() < Self::IDLE_TIMEOUT)
            };
            if !is_wanted(&last_requested.borrow_and_update()) {
                self.catalog.send_replace(None);
                if last_requested.wait_for(is_wanted).await.is_err() {
                    return;
                }
            }
            changes.borrow_and_update();
            observation_changes.borrow_and_update();
            let started = Instant::now();
            let (next, changed) = self.inspect(catalog).await;
            catalog = next;
            if changed || self.catalog.borrow().is_none() {
                self.catalog.send_replace(Some(Arc::new(catalog.clone())));
            }
            let watching = u32::try_from(self.catalog.receiver_count()).unwrap_or(u32::MAX);
            let responses = Duration::from_secs(1).saturating_mul(watching) / Self::MAX_RESPONSES_PER_SECOND;
            tokio::time::sleep((started.elapsed() * Self::DUTY_CYCLE_DIVISOR).max(responses).max(Self::MIN_INTERVAL))
                .await;
            tokio::select! {
                _ = changes.changed() => {}
                _ = observation_changes.changed() => {}
                () = tokio::time::sleep(Self::IDLE_TIMEOUT) => {}
            }
        }
    }

    /// Waits until every node with replicas has reported, or has had time to. A new leader assumes that the replicas of unreported nodes
    /// are serving, and would otherwise publish that assumption.
    pub(crate) async fn await_reports(&self) {
        let until = Instant::now() + self.config.heartbeat.duration() * 2;
        let mut observation_changes = self.leader_state.observation_changes();
        loop {
            observation_changes.borrow_and_update();
            let agreed = self.group.current_state().await;
            if let Ok(state) = agreed
                && self.leader_state.inspect(|seen| view::has_reported(&state, seen)).await.unwrap_or(false)
            {
                return;
            }
            tokio::select! {
                _ = observation_changes.changed() => {}
                () = tokio::time::sleep_until(until) => return,
            }
        }
    }

    /// Brings the catalog up to date. Returns true with it if that changed anything.
    async fn inspect(&self, catalog: EndpointCatalog) -> (EndpointCatalog, bool) {
        let state = self.group.state().await;
        let seen = self.leader_state.hold().await;
        let before = catalog.clone();
        let now = self.clock.now();
        let update = move || {
            let mut catalog = catalog;
            let Some(seen) = seen.as_ref() else { return (catalog, false) };
            let current = view::all_endpoints(&state, seen);
            let cluster = state.spec.as_ref().map(|spec| &spec.cluster);
            let changed = catalog.update(cluster, current, now);
            (catalog, changed)
        };
        match blocking(update).await {
            Ok(updated) => updated,
            Err(error) => {
                tracing::error!(%error, "cannot update the endpoint catalog; this is a bug in Icefield");
                (before, false)
            }
        }
    }
}
