use icefield_spec::Name;
use serde::{Deserialize, Serialize};

use crate::count::count;

/// The reason for which a node, or its system, is not changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum NodeRejection {
    /// The node's agent has never been heard of.
    #[error("node {node} is declared and has not joined yet; try again once its agent runs")]
    NotJoined {
        /// The node.
        node: Name,
    },
    /// The node was removed from the cluster.
    #[error("node {node} was removed; it joins again when its agent is started anew")]
    Removed {
        /// The node.
        node: Name,
    },
    /// A node that answers is removed only when it is drained.
    #[error(
        "node {node} {}; drain it first (`icefield node drain {node} --wait`), or remove it as it is with --force",
        drained(*.draining, *.replicas)
    )]
    NotDrained {
        /// The node.
        node: Name,
        /// True if it is being drained.
        draining: bool,
        /// The number of replicas on it.
        replicas: u64,
    },
    /// The node does not belong to the base.
    #[error("node {node} does not belong to base {base}")]
    OtherBase {
        /// The node.
        node: Name,
        /// The base.
        base: Name,
    },
    /// The node was never asked to run a system, so it cannot go back to an earlier one.
    #[error("node {node} was never asked to run a system")]
    NoSystem {
        /// The node.
        node: Name,
    },
    /// The node has no earlier system that worked.
    #[error("node {node} has no earlier system that worked; `icefield node history {node}` shows all")]
    NoGoodSystem {
        /// The node.
        node: Name,
    },
}

fn drained(draining: bool, replicas: u64) -> String {
    match draining {
        true => format!("is draining and still has {}", count(replicas, "replica")),
        false => "answers and is not drained".to_owned(),
    }
}
