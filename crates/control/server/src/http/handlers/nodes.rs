use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Uri};
use icefield_api::{
    DrainReport, ErrorCode, NodeAction, NodeAddresses, NodeHistory, NodeStatus, PastGeneration, SCHEMA,
};
use icefield_cluster::observe::Observations;
use icefield_cluster::{Command, view};
use icefield_plan::{Generation, GenerationNumber};
use icefield_raft::Leader;
use icefield_spec::Name;

use crate::context::AgentClient;
use crate::error::ApiError;
use crate::http::app::{App, name};
use crate::http::headers::TRACES_OF_REPLICAS;
use crate::http::reading::{Encoded, Read, ReadResponse};
use crate::http::watch::{self, IndexSource, Watch};
use crate::http::write::JsonWrite;
use crate::relay::MAX_AGENT_WAIT;

/// Cordons, drains, uncordons or removes a node.
pub(crate) async fn node(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    JsonWrite(write, body): JsonWrite<NodeAction>,
) -> Result<Json<NodeStatus>, ApiError> {
    let node = name(&node)?;
    let action = body.parse().await?;
    let prepare = async |state: Arc<icefield_cluster::State>| {
        if state.nodes.contains_key(&node) || state.is_unseen_node(&node) {
            return Ok(Command::Node { at: app.clock.now(), node: node.clone(), action });
        }
        Err(not_found(&node))
    };
    app.prepare_change(&write, prepare).await?;
    let state = app.group.state().await;
    let status = app.leader_state.inspect(|seen| view::node_status(&state, seen, &node)).await?;
    // Nothing is left of a node that was removed before its agent was first heard from.
    Ok(Json(status.unwrap_or_else(|| view::unseen_node(&node))))
}

/// Lists the addresses of all nodes.
pub(crate) async fn addresses(State(app): State<Arc<App>>) -> Result<Json<NodeAddresses>, ApiError> {
    let state = app.state().await?;
    let addresses = state.nodes.values().filter(|node| !node.removed).map(|node| node.address.clone()).collect();
    Ok(Json(NodeAddresses { schema: SCHEMA, addresses }))
}

/// Previews a drain of a node, or reports the rest of one that is in progress.
pub(crate) async fn drain(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
) -> Result<Json<DrainReport>, ApiError> {
    let node = name(&node)?;
    let state = app.state().await?;
    let now = app.clock.now();
    let not_found = not_found(&node);
    let inspect = move |state: &icefield_cluster::State, seen: Option<&Observations>| {
        seen.map(|seen| view::drain_report(state, seen, &node, now))
    };
    let report = app.inspect(state, inspect).await?.ok_or_else(ApiError::not_leader)?;
    report.map(Json).ok_or(not_found)
}

fn not_found(node: &Name) -> ApiError {
    ApiError::not_found(format!("node {node} not found, or its agent has not registered yet"))
}

/// Returns the systems that a node was asked to run, newest first.
pub(crate) async fn history(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    uri: Uri,
) -> Result<ReadResponse<NodeHistory>, ApiError> {
    let node = name(&node)?;
    let read = Read::of(&app, &uri).await?;
    let history = view::node_history(&read.state, &node);
    let history = history.ok_or_else(|| ApiError::not_found(format!("node {node} not found")))?;
    Ok(read.respond(NodeHistory { stale: read.stale, ..history }))
}

/// Returns one of the last generations of a node, which its agent has kept.
pub(crate) async fn generation(
    State(app): State<Arc<App>>,
    Path((node, number)): Path<(String, String)>,
) -> Result<Json<PastGeneration>, ApiError> {
    /// The timeout for the agent's response, for which it has to ask its store.
    const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
    /// The maximum size of the agent's response, in bytes.
    const MAX_RESPONSE_BYTES: usize = 32 << 20;
    let node = name(&node)?;
    let number: GenerationNumber =
        number.parse().map_err(|_| ApiError::invalid(format!("invalid generation number {number:?}")))?;
    let state = app.state().await?;
    let generation: PastGeneration = AgentClient::of(&app, &state, &node)?
        .json(&format!("/v1/generations/{number}"), RESPONSE_TIMEOUT, MAX_RESPONSE_BYTES)
        .await?;
    if generation.generation.number != number || generation.generation.config.node != node {
        let message = format!("the agent on node {node} returned an invalid response for generation {number}");
        return Err(ApiError::new(ErrorCode::Conflict, message));
    }
    Ok(Json(generation))
}

/// Returns a node's current config generation. If the agent lists the units it has cached, they are omitted, and the local state serves the
/// read.
pub(crate) async fn plan(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Encoded<Generation>, ApiError> {
    let node = name(&node)?;
    let watch: Watch = watch::query(&uri)?;
    let known = headers.get(Generation::KNOWN_UNITS_HEADER).and_then(|known| known.to_str().ok());
    if let Some(after) = known.and(watch.after()) {
        if !await_config(&app, &node, after, watch.requested_wait().min(MAX_AGENT_WAIT)).await? {
            return Ok(Encoded::nothing());
        }
    } else {
        Read::new(&app, watch.stale).await?;
        let number = || async { Ok(current_generation(&*app.group.state().await, &node)) };
        watch.until(&app, IndexSource::State, number).await?;
    }
    // The state is read under the permit, so that queued requests do not keep old copies alive.
    let turn = app.compute_limit.turn().await;
    let read = Read::after_wait(&app, watch.stale).await;
    let mut generation = read
        .state
        .offered_config(&node)
        .ok_or_else(|| ApiError::not_found(format!("node {node} has no generation yet")))?;
    generation.omit_known_units(known.unwrap_or_default());
    let answer = read
        .respond(generation)
        .encode()
        .with_header(TRACES_OF_REPLICAS, app.monitoring.traces.of_node(&read.state, &node));
    turn.end().await;
    Ok(answer)
}

/// Returns the number of the generation that a node would get now; 0 for none.
fn current_generation(state: &icefield_cluster::State, node: &Name) -> u64 {
    if state.unreachable.contains_key(node) {
        return 0;
    }
    state.nodes.get(node).map_or(0, |record| record.generation.get())
}

/// Waits up to `longest` for a node config newer than generation `after`. Returns false if the config is unchanged.
async fn await_config(app: &App, node: &Name, after: u64, longest: Duration) -> Result<bool, ApiError> {
    let own = node.clone();
    let mut waiter = app.relay.config_waiters.add(node.clone(), move |state| current_generation(state, &own) > after);
    if current_generation(&*app.group.state().await, node) <= after {
        let mut shutdown_signal = app.shutdown_signal.clone();
        tokio::select! {
            _ = tokio::time::timeout(longest, waiter.wait_for_wakeup()) => {}
            () = async { drop(shutdown_signal.wait_for(|shutdown_signal| *shutdown_signal).await) } => return Err(ApiError::shutting_down()),
        }
    }
    let state = app.group.state().await;
    let is_traced = state.spec.as_ref().is_some_and(|spec| spec.telemetry().export.is_some());
    // Only the leader knows the spans of an apply.
    if is_traced && current_generation(&state, node) > after && matches!(*app.group.leader().borrow(), Leader::Other(_))
    {
        return Err(ApiError::not_leader());
    }
    Ok(current_generation(&state, node) != after)
}
