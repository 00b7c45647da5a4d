use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// The node is declared or enrolled, and its agent has not been seen yet.
    Joining,
    /// The node is schedulable.
    Ready,
    /// The agent has missed heartbeats. The node keeps its replicas, but is unschedulable until the agent reports again.
    Suspect,
    /// The node keeps its replicas and takes no new ones.
    Cordoned,
    /// The node's replicas are moving away, or have done so.
    Draining,
    /// The node's lease has expired without a heartbeat.
    Lost,
    /// The node's agent reports, but the spec does not declare the node, so it gets no replicas.
    Undeclared,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Joining => "joining",
            Self::Ready => "ready",
            Self::Suspect => "suspect",
            Self::Cordoned => "cordoned",
            Self::Draining => "draining",
            Self::Lost => "lost",
            Self::Undeclared => "undeclared",
        })
    }
}

/// An operator's action on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeAction {
    /// Mark the node unschedulable.
    Cordon,
    /// Cordon the node and evict all replicas.
    Drain,
    /// Drain the node without waiting for the disruption budgets of services.
    ForceDrain,
    /// Mark the node schedulable again.
    Uncordon,
    /// Roll back to the last NixOS system that was healthy on the node, and keep it until the node's base gets another one.
    Rollback,
    /// Remove the node. Rejected unless it is lost, or drained and empty.
    Remove,
    /// Remove the node regardless of its state. Its replicas are rescheduled immediately.
    ForceRemove,
}

/// The addresses from which replicas may be reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeAddresses {
    /// The schema version of the response.
    pub schema: u32,
    /// The IP address or host name of each node that was not removed.
    pub addresses: Vec<String>,
}
