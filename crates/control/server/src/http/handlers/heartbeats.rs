//! Agent heartbeats: full reports, and keepalives sent singly or in a stream.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use futures_util::stream::{iter, unfold};
use icefield_api::{
    Alive, ErrorCode, Heartbeat, HeartbeatLines, HeartbeatReply, NodeMessage, NodeResponse, RelayBatch, RelayResponse,
};
use icefield_cluster::access::Caller;
use icefield_cluster::observe::check_advertised_address;
use icefield_raft::Leader;
use icefield_spec::Name;
use tokio::time::{Instant, sleep_until};

use crate::error::ApiError;
use crate::http::app::{App, name};
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;
use crate::http::peer::duplex::RequestLines;
use crate::relay::leader_reply;

/// The largest fleet whose agents are redirected to the leader. With so few nodes, followers cannot fill batches, so relaying only doubles
/// the work.
const SMALL_FLEET_NODES: usize = 500;
/// The time without an acknowledgement by a quorum after which a leader tells its agents that it has none.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);

/// Processes an agent's report.
pub(crate) async fn report(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    sender: Sender,
    body: JsonBody<Heartbeat>,
) -> Result<Json<HeartbeatReply>, ApiError> {
    let node = name(&node)?;
    let bytes = body.bytes();
    let mut heartbeat = body.parse_throttled(&app.report_limit).await?;
    check_advertised_address(&*app.group.state().await, &node, &mut heartbeat, &sender.author.from)
        .map_err(|rejection| ApiError::invalid(rejection.to_string()))?;
    let reply = heartbeat_reply(app.relay.forward_report(node, Box::new(heartbeat), bytes).await?)?;
    Ok(Json(complete(&app, reply).await))
}

/// Handles a keepalive.
pub(crate) async fn alive(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    body: JsonBody<Alive>,
) -> Result<Json<HeartbeatReply>, ApiError> {
    let node = name(&node)?;
    let bytes = body.bytes();
    keepalive(&app, &node, body.parse().await?, bytes).await.map(Json)
}

/// Handles a stream of keepalives, one per line, and closes the node's previous stream.
///
/// The stream simply closes when a reply needs more than a line. The agent then resends its heartbeat as a normal request, with the usual
/// errors and limits.
pub(crate) async fn stream(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    sender: Sender,
    body: Body,
) -> Result<Response, ApiError> {
    let node = name(&node)?;
    let mut shutdown_signal = app.shutdown_signal.clone();
    let place = app.open_streams.take(node.clone());
    let mut heartbeats = StreamedHeartbeats {
        node,
        app,
        sender,
        body: RequestLines::new(body),
        lines: HeartbeatLines::default(),
        earliest: Instant::now(),
    };
    let Some(first) = heartbeats.respond_to_next().await? else { return Ok(().into_response()) };
    let rest = unfold(heartbeats, async |mut heartbeats| Some((heartbeats.respond_to_next().await.ok()??, heartbeats)));
    let end = async move {
        tokio::select! {
            _ = shutdown_signal.wait_for(|shutdown_signal| *shutdown_signal) => {}
            () = place.lost() => {}
        }
    };
    let responses = iter([first]).chain(rest.take_until(end));
    Ok(Body::from_stream(responses.map(Ok::<_, Infallible>)).into_response())
}

/// The heartbeats in the body of one request.
struct StreamedHeartbeats {
    app: Arc<App>,
    node: Name,
    sender: Sender,
    body: RequestLines,
    lines: HeartbeatLines,
    /// The earliest time for the next response.
    earliest: Instant,
}

impl StreamedHeartbeats {
    /// The maximum size in bytes of a heartbeat's line.
    const MAX_LINE_BYTES: usize = 1 << 10;
    /// The minimum time between two responses. The limits on requests count a stream only once.
    const MIN_INTERVAL: Duration = Duration::from_millis(10);

    /// Waits for the next heartbeat, and returns the response line; `None` if the stream has to end.
    async fn respond_to_next(&mut self) -> Result<Option<Vec<u8>>, ApiError> {
        let line = self.body.next(Self::MAX_LINE_BYTES).await?;
        let now = Instant::now();
        if now < self.earliest {
            sleep_until(self.earliest).await;
        }
        self.earliest = self.earliest.max(now) + Self::MIN_INTERVAL;
        let alive = self
            .lines
            .read_heartbeat(&line)
            .map_err(|error| ApiError::invalid(format!("invalid heartbeat in the request body: {error}")))?;
        // The machine may have been removed since the stream began.
        let Sender { caller, presented, .. } = &self.sender;
        if Caller::of(&self.app.group.state().await.trust, presented, None, self.app.clock.now()) != *caller {
            return Ok(None);
        }
        let reply = keepalive(&self.app, &self.node, alive, line.len()).await?;
        // Endpoints can be large, and nobody is charged for the memory of an unread line.
        Ok(reply.endpoints.is_empty().then(|| self.lines.write_reply(reply).ok()).flatten())
    }
}

/// Handles a keepalive of `bytes` bytes.
async fn keepalive(app: &App, node: &Name, alive: Alive, bytes: usize) -> Result<HeartbeatReply, ApiError> {
    app.relay.retained.confirm(node, &alive);
    let reply = if let Some(reply) = app.relay.local_reply(node, &alive).await {
        reply
    } else if let Some(reply) = leader_reply(&app.relay, node, alive).await {
        reply
    } else {
        heartbeat_reply(app.relay.forward_message(node.clone(), NodeMessage::Alive(alive), bytes).await?)?
    };
    Ok(complete(app, reply).await)
}

fn heartbeat_reply(response: NodeResponse) -> Result<HeartbeatReply, ApiError> {
    match response {
        NodeResponse::Accepted(reply) | NodeResponse::Delegated(reply) => Ok(*reply),
        _ => Err(ApiError::new(ErrorCode::Internal, "the leader did not acknowledge the heartbeat")),
    }
}

/// Adds the parts of a response that depend on the server that gives it.
async fn complete(app: &App, reply: HeartbeatReply) -> HeartbeatReply {
    let state = app.group.state().await;
    let is_small = state.nodes.len().max(state.trust.enrolled.len()) <= SMALL_FLEET_NODES;
    let leader = match &*app.group.leader().borrow() {
        Leader::Other(member) if is_small => Some(member.api.clone()),
        _ => None,
    };
    let is_leader = matches!(*app.group.leader().borrow(), Leader::Me(_));
    let no_quorum = is_leader && app.group.since_quorum_ack().is_none_or(|since| since > QUORUM_TIMEOUT);
    HeartbeatReply { time: Some(app.clock.reading()), leader, no_quorum, ..reply }
}

/// Handles a batch of agent messages forwarded by another server.
pub(crate) async fn relay(
    State(app): State<Arc<App>>,
    body: JsonBody<RelayBatch>,
) -> Result<Json<RelayResponse>, ApiError> {
    crate::relay::handle_batch(&app.relay, body.parse().await?).await.map(Json)
}
