//! The batches in which servers pass on the messages of their agents to the leader.

use icefield_spec::{Millis, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Alive, ErrorBody, Heartbeat, HeartbeatReply, NodeSample, SampleResponse};

/// Messages of agents, whose senders a server has checked.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RelayBatch {
    /// The server's statement about the nodes whose heartbeats it answers itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub liveness: Option<LivenessReport>,
    /// The messages, each with its node.
    pub messages: Vec<(Name, NodeMessage)>,
}

/// A server's statement that the nodes which it vouches for are alive, and have reported no change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LivenessReport {
    /// A random number for an unbroken series of batches. After a lost one, the server begins another, and vouches for no node.
    pub session: u64,
    /// The longest time since the server has heard of any of these nodes.
    pub reported_within: Millis,
    /// The nodes that it no longer vouches for, each with the time since it has heard of it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overdue: Vec<(Name, Millis)>,
}

/// A message of an agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeMessage {
    /// A full report.
    Report(Box<Heartbeat>),
    /// The confirmation of the last report.
    Alive(Alive),
    /// Measurements.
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
    /// The same, for a node that the server vouches for from now on. It may give this response again.
    Delegated(Box<HeartbeatReply>),
    /// The response to measurements.
    Sampled(SampleResponse),
    /// A refusal.
    Rejected(ErrorBody),
}
