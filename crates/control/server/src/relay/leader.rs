//! The leader's responses to the messages of agents.

use std::sync::Arc;

use futures_util::future::join_all;
use icefield_api::{
    Alive, ErrorCode, HeartbeatReply, NodeMessage, NodeResponse, NodeSample, RelayBatch, RelayResponse,
};
use icefield_cluster::observe::{Observations, is_removed};
use icefield_cluster::reconcile::{Config, heartbeat_interval, lease};
use icefield_cluster::{Command, State, view};
use icefield_plan::GenerationNumber;
use icefield_raft::Leader;
use icefield_spec::{Name, Revision, Timestamp};

use super::Relay;
use crate::blocking::blocking;
use crate::error::{ApiError, outcome_to_result};
use crate::leader_state::LeaseTerms;
use crate::monitoring::take_sample;

/// The largest batch that is handled without another thread.
const MAX_INLINE_BATCH: usize = 8;

/// Handles a batch. It locks the observations only once, so it waits for at most one reconcile pass. Its registrations share one log entry,
/// and its fencing leases one leadership confirmation.
///
/// # Errors
/// This server is not the leader.
pub(crate) async fn handle_batch(relay: &Arc<Relay>, batch: RelayBatch) -> Result<RelayResponse, ApiError> {
    let RelayBatch { liveness, messages, handover } = batch;
    let mut seen = relay.context.leader_state.hold().await;
    let intake = BatchContext::new(relay, liveness.as_ref().map(|liveness| liveness.session)).await;
    let is_small = messages.len() + handover.len() <= MAX_INLINE_BATCH;
    let leader_state = Arc::clone(&relay.context.leader_state);
    let take = move || {
        let seen = seen.as_mut()?;
        let continues = liveness.is_some_and(|liveness| seen.renew_session(&liveness, intake.now));
        for retained in handover {
            seen.take_over(&intake.state, &intake.config, retained, intake.now);
        }
        let taken: Vec<_> =
            messages.into_iter().map(|(node, message)| (intake.take(seen, &node, message), node)).collect();
        leader_state.publish(seen);
        Some((continues, taken))
    };
    let (continues, taken) = if is_small { take() } else { blocking(take).await? }.ok_or_else(ApiError::not_leader)?;
    let responses = taken.into_iter().map(|(taken, node)| async move {
        let answer = async { complete(relay, &node, taken?).await };
        answer.await.unwrap_or_else(|failure| NodeResponse::Rejected(failure.into_body()))
    });
    Ok(RelayResponse { responses: join_all(responses).await, continues })
}

/// Handles a keepalive without batching, if this server is the leader of a small fleet and would not block.
///
/// It does not queue for the observations: the leader's loop would then wait behind the threads that serve everybody.
pub(crate) async fn leader_reply(relay: &Relay, node: &Name, alive: Alive) -> Option<HeartbeatReply> {
    if !matches!(*relay.context.group.leader().borrow(), Leader::Me(_)) {
        return None;
    }
    let mut seen = relay.context.leader_state.try_lock_observations()?;
    let seen = seen.as_mut()?;
    let intake = BatchContext::new(relay, None).await;
    if heartbeat_interval(seen, &intake.config) > intake.config.heartbeat || intake.state.has_singletons(node.as_str())
    {
        return None;
    }
    let taken = intake.take(seen, node, NodeMessage::Alive(alive));
    relay.context.leader_state.publish(seen);
    match taken {
        Ok(DeferredWork::Nothing(NodeResponse::Accepted(reply))) => Some(*reply),
        _ => None,
    }
}

/// The context shared by all messages of a batch.
struct BatchContext {
    state: Arc<State>,
    config: Config,
    session: Option<u64>,
    servers: Option<Revision>,
    now: Timestamp,
}

/// The work that is left for a message once the observations have it.
enum DeferredWork {
    Nothing(NodeResponse),
    /// A heartbeat whose node must be registered, or needs a fencing lease for its singletons.
    Consensus(Box<HeartbeatReply>, Option<Box<Command>>),
    Sample(Box<NodeSample>),
}

impl BatchContext {
    async fn new(relay: &Relay, session: Option<u64>) -> Self {
        let state = relay.context.group.state().await;
        let servers = relay.context.membership.borrow().as_ref().map(|membership| membership.revision);
        Self {
            config: relay.context.leader_state.config(&state),
            state,
            session,
            servers,
            now: relay.context.clock.now(),
        }
    }

    fn take(&self, seen: &mut Observations, node: &Name, message: NodeMessage) -> Result<DeferredWork, ApiError> {
        let Self { state, config, now, .. } = self;
        let (is_known, is_quiet, registration) = match message {
            NodeMessage::Sample(sample) => return Ok(DeferredWork::Sample(sample)),
            NodeMessage::Report(heartbeat) => {
                self.admit(seen, node, heartbeat.started)?;
                (true, false, seen.take_report(state, node, *heartbeat, *now))
            }
            NodeMessage::Alive(alive) => {
                self.admit(seen, node, alive.started)?;
                (seen.alive(node, &alive, *now), alive.quiet, None)
            }
        };
        let record = state.nodes.get(node);
        let known = if is_known { seen.known_endpoints(node).unwrap_or_default() } else { Default::default() };
        let reply = Box::new(HeartbeatReply {
            generation: record.map_or(GenerationNumber::NONE, |record| record.generation),
            interval: heartbeat_interval(seen, config),
            lease: lease(seen, config, node.as_str(), *now),
            fence: None,
            unknown: !is_known,
            no_quorum: false,
            endpoints: view::changed_endpoints(state, seen, node, &known),
            trust: state.trust.mark,
            servers: self.servers,
            watch: seen.watched_by(state, node),
            time: None,
            leader: None,
        });
        if registration.is_some() || state.has_singletons(node.as_str()) {
            return Ok(DeferredWork::Consensus(reply, registration.map(Box::new)));
        }
        // The leases of a small fleet are too short for delegation.
        let is_large = reply.interval > config.heartbeat;
        let is_calm = is_known && is_quiet && reply.endpoints.is_empty() && record.is_some_and(|record| !record.lost);
        Ok(DeferredWork::Nothing(match self.session {
            Some(session) if is_large && is_calm && seen.is_settled(node) => {
                seen.record_liveness(node, session);
                NodeResponse::Delegated(reply)
            }
            _ => NodeResponse::Accepted(reply),
        }))
    }

    /// Rejects the agent of a removed node, and one that another has replaced.
    fn admit(&self, seen: &mut Observations, node: &Name, started: Timestamp) -> Result<(), ApiError> {
        let message = if is_removed(&self.state, node, started) {
            format!("node {node} was removed; restart its agent to join again")
        } else if seen.is_replaced(node, started, self.now) {
            format!(
                "a newer agent is running as node {node}; stop one of them, and join its machine under a different name"
            )
        } else {
            return Ok(());
        };
        Err(ApiError::new(ErrorCode::Conflict, message))
    }
}

async fn complete(relay: &Relay, node: &Name, remainder: DeferredWork) -> Result<NodeResponse, ApiError> {
    let (mut reply, registration) = match remainder {
        DeferredWork::Nothing(answer) => return Ok(answer),
        DeferredWork::Sample(sample) => {
            return Ok(NodeResponse::Sampled(take_sample(&relay.monitoring, node, *sample).await));
        }
        DeferredWork::Consensus(reply, registration) => (reply, registration),
    };
    if let Some(command) = registration {
        outcome_to_result(relay.context.group.propose(*command).await?)?;
    }
    if relay.context.group.state().await.has_singletons(node.as_str()) {
        LeaseTerms { interval: reply.interval, lease: reply.lease, fence: reply.fence } =
            relay.context.leader_state.grant_lease(node).await?;
    }
    // A fencing lease is valid only with the generation that is newest after it was granted.
    reply.generation =
        relay.context.group.state().await.nodes.get(node).map_or(GenerationNumber::NONE, |record| record.generation);
    Ok(NodeResponse::Accepted(reply))
}
