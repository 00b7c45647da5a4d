//! The metrics of this server, and those that it gets from agents.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use icefield_api::{NodeCounters, Status, percent_encode};
use icefield_cluster::State;
use icefield_openmetrics::exposition::{
    Exposition, Histogram, expose_cluster, expose_kubernetes, expose_node, own_process, write,
};
use icefield_openmetrics::text::TextReader;
use icefield_placement::ReplicaId;
use icefield_spec::Name;

use super::Monitoring;
use crate::blocking::blocking;
use crate::context::AgentClient;
use crate::context::Context;
use crate::error::ApiError;

/// The timeout for scraping an agent.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);

/// Everything that the metrics of a server are computed from.
pub(crate) struct ServerMetrics {
    state: Arc<State>,
    /// The status of the cluster, if this server is the leader.
    status: Option<Status>,
    /// The term, and the numbers of stored and of applied log entries.
    progress: [u64; 3],
    servers: usize,
    decisions: Histogram,
    history_bytes: u64,
}

impl ServerMetrics {
    pub(crate) async fn read(monitoring: &Monitoring) -> Self {
        let context = &monitoring.context;
        let state = context.group.state().await;
        // A deposed leader must not export cluster metrics alongside the real one.
        let status = match tokio::time::timeout(Duration::from_secs(2), context.state()).await {
            Ok(Ok(state)) => context.status(state).await.ok(),
            _ => None,
        };
        let progress = context.group.progress();
        let servers = context.group.member_infos().len();
        Self {
            state,
            status,
            progress,
            servers,
            decisions: context.leader_state.decision_times(),
            history_bytes: monitoring.history.size(),
        }
    }

    /// Writes this server's metrics as OpenMetrics. Slow for a large fleet.
    pub(crate) fn write(self, out: &mut impl fmt::Write) -> fmt::Result {
        let cluster = self.state.spec.as_ref().map(|spec| spec.cluster.clone());
        write(out, cluster.as_ref().map(Name::as_str), move |out| self.expose(out))
    }

    fn expose(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let [term, stored, applied] = self.progress.map(|number| number as f64);
        out.gauge("icefield_build_info", "The version of this server.")?
            .add(&[("version", env!("CARGO_PKG_VERSION"))], 1)?;
        out.process(own_process())?;
        out.gauge("icefield_raft_leader", "1 if this server is the leader.")?
            .add(&[], u8::from(self.status.is_some()))?;
        out.gauge("icefield_raft_term", "The current Raft term.")?.add(&[], term)?;
        out.gauge("icefield_raft_servers", "Number of servers in the Raft group.")?.add(&[], self.servers as f64)?;
        out.gauge("icefield_raft_last_index", "The index of the last log entry that this server has.")?
            .add(&[], stored)?;
        out.counter("icefield_raft_applied_entries", "The log entries that this server has applied.")?
            .add(&[], applied)?;
        out.histogram(
            "icefield_decision_seconds",
            "Duration of a reconcile pass: placement and rollout steps.",
            &self.decisions,
        )?;
        out.gauge("icefield_cache_packages", "Packages stored on the servers.")?
            .add(&[], self.state.packages().len() as f64)?;
        out.gauge("icefield_history_bytes", "Size of this server's metrics history.")?
            .add(&[], self.history_bytes as f64)?;
        let Some((status, spec)) = self.status.as_ref().zip(self.state.spec.as_ref()) else { return Ok(()) };
        let secrets: Vec<_> =
            self.state.secrets.records.keys().map(|id| (id.namespace.clone(), id.name.clone())).collect();
        expose_cluster(out, status)?;
        expose_kubernetes(out, spec, status, &secrets)
    }
}

/// Returns a node's metrics as OpenMetrics. They are rendered here, so that a node can report only its own replicas.
pub(crate) async fn node_metrics(context: &Context, state: &State, node: &Name) -> Result<Bytes, ApiError> {
    let mut counters: NodeCounters =
        AgentClient::of(context, state, node)?.json("/v1/counters", SCRAPE_TIMEOUT, 8 << 20).await?;
    counters.replicas.retain(|own| state.placed.get(&own.replica).is_some_and(|assignment| assignment.node == *node));
    counters.replicas.sort_by(|one, other| one.replica.cmp(&other.replica));
    counters.replicas.dedup_by(|one, other| one.replica == other.replica);
    let cluster = state.spec.as_ref().map(|spec| spec.cluster.clone());
    let node = node.clone();
    blocking(move || {
        let mut text = String::new();
        // Writing to a string does not fail.
        let _ =
            write(&mut text, cluster.as_ref().map(Name::as_str), move |out| expose_node(out, node.as_str(), &counters));
        text.into()
    })
    .await
}

/// Returns the application metrics of a replica, as it serves them.
pub(crate) async fn replica_metrics(context: &Context, state: &State, replica: &ReplicaId) -> Result<Bytes, ApiError> {
    let ReplicaId { service, index } = replica;
    let declared = state.spec.as_ref().and_then(|spec| spec.services.get(service));
    let endpoint = declared.and_then(|service| service.metrics.as_ref());
    let endpoint = endpoint
        .ok_or_else(|| ApiError::not_found(format!("service {service} not found, or it declares no metrics")))?;
    let placed = state
        .placed
        .get(replica)
        .ok_or_else(|| ApiError::not_found(format!("replica {replica} is not placed on any node")))?;
    let path = format!(
        "/v1/replicas/{}/{index}/metrics?port={}&path={}",
        service.file_name(),
        endpoint.port,
        percent_encode(&endpoint.path)
    );
    AgentClient::of(context, state, &placed.node)?.bytes(&path, SCRAPE_TIMEOUT, TextReader::MAX_REPLICA_BYTES).await
}
