//! The batches in which servers forward their agents' messages to the leader.

use icefield_spec::{Millis, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Alive, ErrorBody, Heartbeat, HeartbeatReply, NodeSample, SampleResponse};

/// A batch of agent messages whose senders a server has authenticated.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RelayBatch {
    /// The liveness of the nodes whose heartbeats are delegated to this server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub liveness: Option<LivenessReport>,
    /// The messages, each with its node.
    pub messages: Vec<(Name, NodeMessage)>,
    /// The last reports of this server's agents, for a new leader. They get no responses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub handover: Vec<RetainedReport>,
}

/// An agent's last report, which its server has kept so that a new leader need not ask the agent for it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RetainedReport {
    /// The agent's node.
    pub node: Name,
    /// The report as it arrived.
    pub report: Heartbeat,
    /// The time since the report arrived.
    pub age: Millis,
    /// The time since the agent last sent or confirmed the report.
    pub heartbeat_age: Millis,
}

/// A server's report to the leader that the nodes whose heartbeats it handles are alive and unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LivenessReport {
    /// A random ID for an unbroken sequence of batches. After a lost batch, the server starts a new session with no delegated nodes.
    pub session: u64,
    /// The age of the oldest last heartbeat among these nodes.
    pub reported_within: Millis,
    /// The nodes whose delegation ends because they are overdue, each with the age of its last heartbeat.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overdue: Vec<(Name, Millis)>,
}

/// A message of an agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeMessage {
    /// A full report.
    Report(Box<Heartbeat>),
    /// A keepalive for the last report.
    Alive(Alive),
    /// A metrics sample.
    Sample(Box<NodeSample>),
}

/// The leader's response to a [`RelayBatch`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RelayResponse {
    /// The responses, in the order of the messages.
    pub responses: Vec<NodeResponse>,
    /// False if the leader has forgotten the nodes of the batch's session, so that the server must begin another.
    pub continues: bool,
}

/// The leader's response to a [`NodeMessage`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeResponse {
    /// The response to a heartbeat.
    Accepted(Box<HeartbeatReply>),
    /// The response to a heartbeat of a node that is now delegated to the server, which may reuse it for later keepalives.
    Delegated(Box<HeartbeatReply>),
    /// The response to a metrics sample.
    Sampled(SampleResponse),
    /// The relayed message was rejected with this error.
    Rejected(ErrorBody),
}
