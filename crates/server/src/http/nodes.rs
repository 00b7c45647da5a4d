use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use icefield_api::{
    Alive, DrainReport, ErrorCode, Heartbeat, HeartbeatReply, NodeAction, NodeHistory, NodeStatus, PastGeneration,
};
use icefield_cluster::observe::{Observations, check_reach, is_removed};
use icefield_cluster::{Command, view};
use icefield_plan::{Generation, GenerationNumber};
use icefield_spec::{Name, Revision, ServiceName, Timestamp};

use super::agents::AgentClient;
use super::app::{App, name, settle};
use super::body::JsonBody;
use super::failure::Failure;
use super::headers::TRACES_OF_REPLICAS;
use super::reading::{Answer, Encoded, Read};
use super::sender::Sender;
use super::watch::{self, IndexSource, Watch};
use super::write::JsonWrite;
use crate::leading::Promise;

/// Cordons, drains, uncordons or removes a node.
pub(crate) async fn node(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    JsonWrite(write, body): JsonWrite<NodeAction>,
) -> Result<Json<NodeStatus>, Failure> {
    let node = name(&node)?;
    let action = body.parse().await?;
    let prepare = async |state: Arc<icefield_cluster::State>| {
        if state.nodes.contains_key(&node) || state.has_unseen(&node) {
            return Ok(Command::Node { at: app.clock.now(), node: node.clone(), action });
        }
        Err(absent(&node))
    };
    app.prepare_change(&write, prepare).await?;
    let state = app.group.state().await;
    let status = app.leading.look(|seen| view::node_status(&state, seen, &node)).await?;
    // Nothing is left of a node that was removed before its agent was first heard from.
    Ok(Json(status.unwrap_or_else(|| view::unseen_node(&node))))
}

/// Previews a drain of a node, or reports the rest of one that is in progress.
pub(crate) async fn drain(State(app): State<Arc<App>>, Path(node): Path<String>) -> Result<Json<DrainReport>, Failure> {
    let node = name(&node)?;
    let state = app.state().await?;
    let now = app.clock.now();
    let absent = absent(&node);
    let look = move |state: &icefield_cluster::State, seen: Option<&Observations>| {
        seen.map(|seen| view::drain_report(state, seen, &node, now))
    };
    let report = app.look(state, look).await?.ok_or_else(Failure::not_leader)?;
    report.map(Json).ok_or(absent)
}

fn absent(node: &Name) -> Failure {
    Failure::not_found(format!("there is no node {node}, or its agent has not been seen yet"))
}

/// Returns the systems that a node was asked to run, newest first.
pub(crate) async fn history(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    uri: Uri,
) -> Result<Answer<NodeHistory>, Failure> {
    let node = name(&node)?;
    let read = Read::of(&app, &uri).await?;
    let history = view::node_history(&read.state, &node);
    let history = history.ok_or_else(|| Failure::not_found(format!("there is no node {node}")))?;
    Ok(read.answer(NodeHistory { stale: read.stale, ..history }))
}

/// Returns one of the last generations of a node, which its agent has kept.
pub(crate) async fn generation(
    State(app): State<Arc<App>>,
    Path((node, number)): Path<(String, String)>,
) -> Result<Json<PastGeneration>, Failure> {
    /// The timeout for the agent's answer, for which it has to ask its store.
    const ANSWER: Duration = Duration::from_secs(15);
    /// The maximum size of that answer, in bytes.
    const LARGEST: usize = 32 << 20;
    let node = name(&node)?;
    let number: GenerationNumber =
        number.parse().map_err(|_| Failure::invalid(format!("{number:?} is not the number of a generation")))?;
    let state = app.state().await?;
    let generation: PastGeneration =
        AgentClient::of(&app, &state, &node)?.json(&format!("/v1/generations/{number}"), ANSWER, LARGEST).await?;
    if generation.generation.number != number || generation.generation.plan.node != node {
        let message = format!("the agent of node {node} answers with something else than its generation {number}");
        return Err(Failure::new(ErrorCode::Conflict, message));
    }
    Ok(Json(generation))
}

/// Returns a node's current generation.
pub(crate) async fn plan(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    uri: Uri,
) -> Result<Encoded<Generation>, Failure> {
    let node = name(&node)?;
    let watch: Watch = watch::query(&uri)?;
    Read::new(&app, watch.stale).await?;
    let number = || async { Ok(app.group.state().await.nodes.get(&node).map_or(0, |record| record.generation.get())) };
    watch.until(&app, IndexSource::State, number).await?;
    let read = Read::after_wait(&app, watch.stale).await;
    let answer = || Some(read.answer(read.state.node_plan(&node)?).encode());
    let answer = app.compute_limit.run(answer).await;
    let answer =
        answer.map(|answer| answer.with_header(TRACES_OF_REPLICAS, app.monitoring.traces.of_node(&read.state, &node)));
    answer.ok_or_else(|| Failure::not_found(format!("node {node} has no generation yet")))
}

/// Processes an agent's report.
pub(crate) async fn heartbeat(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    sender: Sender,
    body: JsonBody<Heartbeat>,
) -> Result<Json<HeartbeatReply>, Failure> {
    let node = name(&node)?;
    let mut heartbeat = body.parse_in_turn(&app.compute_limit).await?;
    {
        let state = app.group.state().await;
        if is_removed(&state, &node, heartbeat.started) {
            let message = format!("node {node} was removed; start its agent anew to have it join again");
            return Err(Failure::new(ErrorCode::Conflict, message));
        }
        check_reach(&state, &node, &mut heartbeat, &sender.author.from).map_err(Failure::invalid)?;
    }
    refuse_replaced(&app, &node, heartbeat.started).await?;
    let known = heartbeat.endpoints.clone();
    if let Some(applied) = app.leading.heartbeat(&node, heartbeat).await? {
        settle(applied)?;
    }
    Ok(Json(reply(&app, &node, &known).await?))
}

/// Records that an agent's last report is still true.
pub(crate) async fn alive(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    body: JsonBody<Alive>,
) -> Result<Json<HeartbeatReply>, Failure> {
    let node = name(&node)?;
    let alive = body.parse().await?;
    refuse_replaced(&app, &node, alive.started).await?;
    let known = app.leading.alive(&node, &alive).await?;
    let unknown = known.is_none();
    Ok(Json(HeartbeatReply { unknown, ..reply(&app, &node, &known.unwrap_or_default()).await? }))
}

async fn refuse_replaced(app: &App, node: &Name, started: Timestamp) -> Result<(), Failure> {
    if !app.leading.is_replaced(node, started).await? {
        return Ok(());
    }
    let message = format!(
        "another agent, which came later, runs as node {node}; end one of them, and let its machine join under a name of its own"
    );
    Err(Failure::new(ErrorCode::Conflict, message))
}

async fn reply(
    app: &App,
    node: &Name,
    known: &BTreeMap<ServiceName, Option<Revision>>,
) -> Result<HeartbeatReply, Failure> {
    let Promise { every, lease, fence } = app.leading.promise(node).await?;
    let state = app.group.state().await;
    let generation = state.nodes.get(node).map_or(GenerationNumber::NONE, |record| record.generation);
    let endpoints = app.leading.look(|seen| view::changed_endpoints(&state, seen, node, known)).await?;
    let trust = state.trust.mark;
    let servers = app.roster.borrow().as_ref().map(|roster| roster.revision);
    Ok(HeartbeatReply { generation, every, lease, fence, unknown: false, endpoints, trust, servers })
}
