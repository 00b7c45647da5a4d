use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// The node is declared or enrolled, and its agent has not been seen yet.
    Joining,
    /// The node takes new replicas.
    Ready,
    /// The node's agent has been silent for a while. The node keeps its replicas and takes no new ones until the agent reports again.
    Suspect,
    /// The node keeps its replicas and takes no new ones.
    Cordoned,
    /// The node's replicas are moving away, or have done so.
    Draining,
    /// The node's agent has been silent for longer than its lease.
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
    /// Take no new replicas.
    Cordon,
    /// Move all replicas away, and take no new ones.
    Drain,
    /// Take replicas again.
    Uncordon,
    /// Go back to the last NixOS system that was healthy on the node, and keep it until the node's base gets another one.
    Rollback,
    /// Forget the node. This is refused unless the node is lost, or drained and empty.
    Remove,
    /// Forget the node, whatever its state. Its replicas move to other nodes at once.
    ForceRemove,
}

/// The addresses from which replicas may be reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeAddresses {
    /// The version of the response's format.
    pub schema: u32,
    /// The IP address or host name of each node that was not removed.
    pub addresses: Vec<String>,
}
