//! The relay between a server's agents and the leader.
//!
//! An agent keeps one connection to any server. That server serves what it can locally: node configs from its copy of the state, endpoints
//! from its copy of the leader's table (`endpoints`), and in a large fleet keepalives (`delegated`). The rest goes to the leader in batches
//! (`queue`), which `leader` handles. The leader's own agents take the same path. In a small fleet, followers redirect their agents to the
//! leader (`http::heartbeats`), which handles keepalives immediately if it can. In a large fleet, a new leader gets the
//! agents' reports from their servers (`retained`).

mod delegated;
mod endpoints;
mod leader;
mod network;
mod queue;
mod retained;
mod waiters;

use std::sync::Arc;
use std::time::Duration;

use icefield_api::operations::Relay as RelayOperation;
use icefield_api::{Alive, Heartbeat, HeartbeatReply, NodeMessage, NodeResponse, RelayBatch, RelayResponse};
use icefield_client::{Client, Http};
use icefield_cluster::{State, changed_keys};
use icefield_raft::Leader;
use icefield_spec::Name;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::delegated::DelegatedNodes;
pub(crate) use self::endpoints::EndpointFeed;
pub(crate) use self::leader::{handle_batch, leader_reply};
use self::network::NetworkFeed;
use self::queue::{MessageQueue, Pending};
use self::retained::RetainedReports;
use self::waiters::Waiters;
use crate::catalog_updater::CatalogUpdater;
use crate::compute_limit::ComputeLimit;
use crate::context::Context;
use crate::error::ApiError;
use crate::monitoring::Monitoring;
use crate::runtimes::Runtimes;

/// The requests of this server's agents that wait for the leader or for a change.
pub(crate) struct Relay {
    context: Arc<Context>,
    pub(crate) catalog_updater: Arc<CatalogUpdater>,
    /// Receives the samples of nodes.
    monitoring: Arc<Monitoring>,
    compute_limit: Arc<ComputeLimit>,
    /// The keepalives. They are batched separately, so that lease renewals never wait behind registrations.
    leases: MessageQueue,
    /// The reports and the samples.
    reports: MessageQueue,
    delegated: Mutex<DelegatedNodes>,
    pub(crate) retained: RetainedReports,
    /// The long polls for node configs, by node.
    pub(crate) config_waiters: Waiters<Name, State>,
    pub(crate) endpoints: EndpointFeed,
    pub(crate) network: NetworkFeed,
}

/// The maximum wait of an agent's long polls for its node config and endpoints. A large fleet would otherwise poll thousands of times a
/// second.
pub(crate) const MAX_AGENT_WAIT: Duration = Duration::from_secs(300);
/// The batch interval while this server has delegated nodes.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(100);
/// The delay after a batch with at least `BUSY_BATCH_SIZE` messages, in which the next one gathers. Each batch has a fixed cost.
const BATCH_DELAY: Duration = Duration::from_millis(40);
const BUSY_BATCH_SIZE: usize = 6;
/// The delay after a batch has failed.
const RETRY_DELAY: Duration = Duration::from_millis(20);

impl Relay {
    pub(crate) fn new(
        catalog_updater: Arc<CatalogUpdater>,
        monitoring: Arc<Monitoring>,
        compute_limit: Arc<ComputeLimit>,
    ) -> Self {
        Self {
            context: Arc::clone(&monitoring.context),
            catalog_updater,
            monitoring,
            compute_limit,
            leases: Default::default(),
            reports: Default::default(),
            delegated: Default::default(),
            retained: Default::default(),
            config_waiters: Default::default(),
            endpoints: Default::default(),
            network: Default::default(),
        }
    }

    /// Starts the tasks. Batches go to the leader through `http`. Work that scales with the fleet runs on the bulk runtime.
    pub(crate) fn start(self: &Arc<Self>, http: Http, tasks: &mut JoinSet<()>, runtimes: &Runtimes) {
        tasks.spawn_on(forward_leases(Arc::clone(self), http.clone()), &runtimes.control);
        tasks.spawn_on(forward_reports(Arc::clone(self), http.clone()), &runtimes.control);
        tasks.spawn_on(retained::run(Arc::clone(self), http), &runtimes.control);
        tasks.spawn_on(announce_configs(Arc::clone(self)), &runtimes.bulk);
        tasks.spawn_on(endpoints::maintain(Arc::clone(self)), &runtimes.bulk);
        tasks.spawn_on(network::maintain(Arc::clone(self)), &runtimes.bulk);
    }

    /// Returns the leader's response to a message of `bytes` bytes.
    pub(crate) async fn forward_message(
        &self,
        node: Name,
        message: NodeMessage,
        bytes: usize,
    ) -> Result<NodeResponse, ApiError> {
        let queue = if matches!(message, NodeMessage::Alive(_)) { &self.leases } else { &self.reports };
        let response = queue.push(node, message, bytes)?;
        // An agent that gets no response fails over to another server, which only adds to the load.
        let response = match max_wait(self).await {
            Some(longest) => {
                timeout(longest, response).await.map_err(|_| match *self.context.group.leader().borrow() {
                    Leader::Unknown => ApiError::leaderless(&self.context.peer_reports.unreachable()),
                    Leader::Me(_) | Leader::Other(_) => ApiError::overloaded("the leader is busy".to_owned()),
                })?
            }
            None => response.await,
        };
        match response.map_err(|_| ApiError::shutting_down())?? {
            NodeResponse::Rejected(rejection) => Err(rejection.into()),
            response => Ok(response),
        }
    }

    /// Like [`Self::forward_message`] for a report, which is also retained in a large fleet.
    pub(crate) async fn forward_report(
        &self,
        node: Name,
        report: Box<Heartbeat>,
        bytes: usize,
    ) -> Result<NodeResponse, ApiError> {
        // The leader may act on it even if its response is lost, so the previous one is outdated in any case.
        self.retained.remove(&node);
        let copy = max_wait(self).await.map(|_| report.clone());
        let received = Instant::now();
        let response = self.forward_message(node.clone(), NodeMessage::Report(report), bytes).await?;
        if let Some(report) = copy {
            self.retained.insert(node, report, bytes, received);
        }
        Ok(response)
    }

    /// Handles a keepalive locally, if the node is delegated to this server and nothing has changed.
    pub(crate) async fn local_reply(&self, node: &Name, alive: &Alive) -> Option<HeartbeatReply> {
        let state = self.context.group.state().await;
        let record = state.nodes.get(node).filter(|record| record.started == alive.started && !record.lost)?;
        if !alive.quiet || state.unreachable.contains_key(node) || state.has_singletons(node.as_str()) {
            return None;
        }
        let reply = self.delegated.lock().record_keepalive(
            node,
            alive,
            &self.context.group.leader().borrow(),
            Instant::now(),
        )?;
        let servers = self.context.membership.borrow().as_ref().map(|membership| membership.revision);
        Some(HeartbeatReply {
            generation: reply.generation.max(record.generation),
            trust: state.trust.mark,
            servers,
            ..reply
        })
    }
}

/// Returns the time within which the agents of a large fleet need a response; `None` in a small one. They wait for a quarter of
/// their lease, and new ones for three seconds.
async fn max_wait(relay: &Relay) -> Option<Duration> {
    let state = relay.context.group.state().await;
    let config = relay.context.leader_state.config(&state);
    let every = config.fleet_heartbeat_interval(&state);
    (every > config.heartbeat * 2).then(|| (every.duration() / 2).min(Duration::from_millis(2_500)))
}

#[tracing::instrument(name = "lease_relay", skip_all)]
async fn forward_leases(relay: Arc<Relay>, http: Http) {
    let Relay { leases, delegated, .. } = &*relay;
    loop {
        if delegated.lock().is_empty() {
            leases.wait_until_nonempty().await;
        } else {
            // An empty batch is sent too, because it renews the leases of the delegated nodes.
            let _ = timeout(LIVENESS_INTERVAL, leases.wait_until_nonempty()).await;
        }
        let leader = relay.context.group.leader().borrow().clone();
        let (messages, pending) = leases.take();
        let confirmed: Vec<_> =
            messages.iter().zip(&pending).map(|(message, pending)| (message.clone(), pending.since)).collect();
        let liveness = Some(delegated.lock().liveness_report(Instant::now()));
        let mut batch = RelayBatch { liveness, messages, handover: Vec::new() };
        let response = send(&relay, &http, &leader, &mut batch).await;
        match &response {
            Ok(response) => delegated.lock().accept(leader, confirmed, response, Instant::now()),
            Err(_) => *delegated.lock() = DelegatedNodes::default(),
        }
        finish(&relay, leases, batch, pending, response).await;
    }
}

#[tracing::instrument(name = "report_relay", skip_all)]
async fn forward_reports(relay: Arc<Relay>, http: Http) {
    let reports = &relay.reports;
    loop {
        reports.wait_until_nonempty().await;
        let leader = relay.context.group.leader().borrow().clone();
        let (messages, pending) = reports.take();
        let mut batch = RelayBatch { messages, ..RelayBatch::default() };
        let response = send(&relay, &http, &leader, &mut batch).await;
        finish(&relay, reports, batch, pending, response).await;
    }
}

/// Gives the agents their responses. After a failure, their messages wait for the next leader, but not for long.
async fn finish(
    relay: &Relay,
    queue: &MessageQueue,
    batch: RelayBatch,
    pending: Vec<Pending>,
    answer: Result<RelayResponse, ApiError>,
) {
    match answer {
        Ok(RelayResponse { responses, .. }) => {
            let is_busy = pending.len() >= BUSY_BATCH_SIZE;
            pending.into_iter().zip(responses).for_each(|(one, answer)| one.respond(Ok(answer)));
            if is_busy && !queue.has_full_batch() {
                sleep(BATCH_DELAY).await;
            }
        }
        Err(_) => {
            let failure = || ApiError::leaderless(&relay.context.peer_reports.unreachable());
            queue.requeue(batch.messages, pending, relay.context.timings.leader_timeout, failure);
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Sends a batch to the leader. If that is this server, the messages are moved out of the batch.
async fn send(
    relay: &Arc<Relay>,
    http: &Http,
    leader: &Leader,
    batch: &mut RelayBatch,
) -> Result<RelayResponse, ApiError> {
    let mut leaders = relay.context.group.leader();
    let answer = async {
        match leader {
            Leader::Me(_) => handle_batch(relay, std::mem::take(batch)).await,
            Leader::Other(member) => {
                let client = Client::over(http.clone(), [member.api.clone()]);
                client.call(RelayOperation, [], batch).await.map_err(|error| {
                    tracing::debug!(%error, "cannot forward agent messages to the leader");
                    ApiError::not_leader()
                })
            }
            Leader::Unknown => Err(ApiError::not_leader()),
        }
    };
    tokio::select! {
        answer = answer => answer,
        // A leader that was replaced may be stuck.
        () = async { drop(leaders.wait_for(|now| now != leader).await) } => Err(ApiError::not_leader()),
    }
}

/// Wakes the long polls whose node configs have changed.
async fn announce_configs(relay: Arc<Relay>) {
    let mut changes = relay.context.group.changes();
    let mut nodes = Default::default();
    let mut unreachable = Vec::new();
    loop {
        changes.borrow_and_update();
        let state = relay.context.group.state().await;
        for node in changed_keys(&nodes, &state.nodes).chain(&unreachable) {
            relay.config_waiters.wake(node, &state);
        }
        nodes = state.nodes.clone();
        unreachable = state.unreachable.keys().cloned().collect();
        drop(state);
        if changes.changed().await.is_err() {
            return;
        }
    }
}
