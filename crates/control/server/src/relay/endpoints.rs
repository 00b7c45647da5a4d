//! The table of endpoints that this server's agents watch: computed on the leader, and copied from it elsewhere.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use icefield_api::EndpointWatch;
use icefield_api::operations::WatchEndpoints;
use icefield_client::Client;
use icefield_cluster::{EncodedEndpointUpdate, EndpointTable, State, view};
use icefield_raft::{Leader, Member, blocking};
use icefield_spec::{Millis, ServiceName};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::Relay;
use super::waiters::Waiters;
use crate::error::ApiError;
use crate::relay::MAX_AGENT_WAIT;

/// The table, and the requests that wait for its changes.
#[derive(Default)]
pub(crate) struct EndpointFeed {
    /// `None` until somebody has asked for it, and the leader has responded.
    table: watch::Sender<Option<EndpointTable>>,
    /// The subscribed services, each with the time of its last request.
    subscriptions: Mutex<HashMap<ServiceName, Instant>>,
    /// Notified when a request needs something that the table lacks.
    cache_miss: Notify,
    waiters: Waiters<(), EndpointTable>,
}

/// The TTL of a subscription, from the start of its request.
const SUBSCRIPTION_TTL: Duration = MAX_AGENT_WAIT.saturating_add(Duration::from_secs(60));
/// The maximum number of responses a second that changes may cause. The more agents they concern, the less often they are sent.
const MAX_RESPONSES_PER_SECOND: f64 = 1_000.0;
/// The minimum time between two updates. Changes within it are sent together.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

impl EndpointFeed {
    /// Waits until the table has changes for `watch`, or its timeout expires.
    pub(crate) async fn watch(
        &self,
        relay: &Relay,
        mut watch: EndpointWatch,
    ) -> Result<EncodedEndpointUpdate, ApiError> {
        self.subscribe(&*relay.context.group.state().await, &mut watch);
        let watch = Arc::new(watch);
        let own = Arc::clone(&watch);
        let mut waiter = self.waiters.add((), move |table| table.has_changed(&own));
        if !self.table.borrow().as_ref().is_some_and(|table| table.has_changed(&watch)) {
            let mut shutdown_signal = relay.context.shutdown_signal.clone();
            tokio::select! {
                _ = timeout(watch.wait.duration().min(MAX_AGENT_WAIT), waiter.wait_for_wakeup()) => {}
                () = async { drop(shutdown_signal.wait_for(|shutdown_signal| *shutdown_signal).await) } => return Err(ApiError::shutting_down()),
            }
        }
        let table = self
            .table
            .borrow()
            .clone()
            .ok_or_else(|| ApiError::leaderless(&relay.context.peer_reports.unreachable()))?;
        Ok(relay.compute_limit.run(|| table.updates_for(&watch)).await)
    }

    /// Subscribes the table to the services of `watch`. Unknown names are dropped.
    fn subscribe(&self, state: &State, watch: &mut EndpointWatch) {
        let table = self.table.borrow();
        let is_listed = |service: &ServiceName| table.as_ref().is_some_and(|table| table.names().contains(service));
        watch.services.retain(|service, _| state.services.contains_key(service) || is_listed(service));
        let mut subscriptions = self.subscriptions.lock();
        let now = Instant::now();
        let mut is_new = false;
        for service in watch.services.keys() {
            is_new |= subscriptions.insert(service.clone(), now).is_none();
        }
        if table.as_ref().is_none_or(|table| is_new && table.is_on_demand()) {
            self.cache_miss.notify_one();
        }
    }

    /// Returns the services that requests have asked for recently, and drops the others from `table`.
    fn active_subscriptions(&self, table: &mut EndpointTable) -> BTreeSet<ServiceName> {
        let mut subscriptions = self.subscriptions.lock();
        subscriptions.retain(|_, asked| asked.elapsed() < SUBSCRIPTION_TTL);
        if !table.is_on_demand() {
            return table.names().clone();
        }
        table.retain(|service| subscriptions.contains_key(service));
        subscriptions.keys().filter(|service| table.names().contains(*service)).cloned().collect()
    }

    async fn publish(&self, table: &EndpointTable) {
        if self.table.borrow().as_ref().is_some_and(|before| table.is_copy_of(before)) {
            return;
        }
        let started = Instant::now();
        self.table.send_replace(Some(table.clone()));
        let woken = self.waiters.wake(&(), table);
        tokio::join!(
            throttle(started.elapsed()),
            sleep(Duration::from_secs_f64(woken as f64 / MAX_RESPONSES_PER_SECOND))
        );
    }
}

/// Keeps the table up to date from the first request on; never returns.
#[tracing::instrument(name = "endpoint_cache", skip_all)]
pub(super) async fn maintain(relay: Arc<Relay>) {
    relay.endpoints.cache_miss.notified().await;
    let mut leaders = relay.context.group.leader();
    loop {
        let leader = leaders.borrow_and_update().clone();
        let table = relay.endpoints.table.borrow().clone().unwrap_or_default();
        let maintain = async {
            match &leader {
                Leader::Me(_) => compute(&relay, table).await,
                Leader::Other(member) => copy(&relay, member, table).await,
                Leader::Unknown => std::future::pending().await,
            }
        };
        tokio::select! {
            () = maintain => sleep(MIN_INTERVAL).await,
            changed = async { leaders.wait_for(|now| *now != leader).await.is_ok() } => if !changed { return },
        }
    }
}

/// Mirrors the leader's table.
async fn copy(relay: &Relay, leader: &Member, mut table: EndpointTable) {
    let feed = &relay.endpoints;
    let client = Client::over(relay.context.http.clone(), [leader.api.clone()]);
    loop {
        let subscriptions = feed.active_subscriptions(&mut table);
        let watch = EndpointWatch { wait: Millis::new(30_000), ..table.watch(subscriptions) };
        tokio::select! {
            news = client.call(WatchEndpoints, [], &watch) => match news {
                Ok(news) => {
                    table.apply(news);
                    feed.publish(&table).await;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot fetch endpoints from the leader");
                    sleep(Duration::from_millis(200)).await;
                }
            },
            // The pause gathers the services of many agents into one request.
            () = async { feed.cache_miss.notified().await; sleep(MIN_INTERVAL * 2).await } => {}
        }
    }
}

/// Computes the table until this server loses leadership.
async fn compute(relay: &Arc<Relay>, mut table: EndpointTable) {
    let feed = &relay.endpoints;
    relay.catalog_updater.await_reports().await;
    let mut changes = relay.context.group.changes();
    let mut observation_changes = relay.context.leader_state.observation_changes();
    let mut before: Option<Arc<State>> = None;
    loop {
        changes.borrow_and_update();
        observation_changes.borrow_and_update();
        let state = relay.context.group.state().await;
        let started = Instant::now();
        let changed = relay
            .context
            .leader_state
            .observe(|seen, _| seen.take_changed_services(before.as_ref().unwrap_or(&state), &state));
        let Ok(changed) = changed.await else { return };
        let changed = if before.is_some() { changed } else { None };
        if before.as_ref().is_none_or(|before| before.basis != state.basis) {
            table.set_directory(&state);
        }
        let is_due = |table: &EndpointTable, service: &ServiceName| {
            table.get(service).is_none() || changed.as_ref().is_none_or(|changed| changed.contains(service))
        };
        let due: Vec<_> =
            feed.active_subscriptions(&mut table).into_iter().filter(|service| is_due(&table, service)).collect();
        // The observations are locked for a few services at a time, so that heartbeats are not starved.
        for some in due.chunks(16) {
            let some = some.to_vec();
            let state = Arc::clone(&state);
            let seen = relay.context.leader_state.hold().await;
            let lists = move || {
                let seen = seen.as_ref()?;
                Some(
                    some.into_iter()
                        .map(|service| (view::endpoints(&state, seen, &service), service))
                        .collect::<Vec<_>>(),
                )
            };
            let Ok(Some(lists)) = blocking(lists).await else { return };
            lists.into_iter().for_each(|(endpoints, service)| table.set(service, endpoints));
        }
        before = Some(state);
        let took = started.elapsed();
        feed.publish(&table).await;
        sleep(took.clamp(MIN_INTERVAL, Duration::from_secs(1))).await;
        tokio::select! {
            _ = changes.changed() => {}
            _ = observation_changes.changed() => {}
            () = feed.cache_miss.notified() => {}
        }
    }
}

/// Sleeps to limit work that takes `took` to a fifth of the time. Changes in the meantime are coalesced.
async fn throttle(took: Duration) {
    if took > Duration::from_micros(500) {
        sleep(took * 4).await;
    }
}
