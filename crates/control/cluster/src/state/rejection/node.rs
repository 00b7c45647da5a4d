use icefield_spec::Name;
use serde::{Deserialize, Serialize};

use crate::count::count;

/// The reason why a node command is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum NodeRejection {
    /// The node's agent has never registered.
    #[error("node {node} is declared and has not joined yet; try again once its agent runs")]
    NotJoined {
        /// The node named in the rejected command.
        node: Name,
    },
    /// The node was removed from the cluster.
    #[error("node {node} was removed; restart its agent to rejoin")]
    Removed {
        /// The node named in the rejected command.
        node: Name,
    },
    /// An online node must be drained before it is removed.
    #[error(
        "node {node} {}; drain it first (`icefield node drain {node} --wait`), or remove it anyway with --force",
        drained(*.draining, *.replicas)
    )]
    NotDrained {
        /// The node named in the rejected command.
        node: Name,
        /// True if it is being drained.
        draining: bool,
        /// The number of replicas on it.
        replicas: u64,
    },
    /// The node does not belong to the base.
    #[error("node {node} does not belong to base {base}")]
    OtherBase {
        /// The node named in the rejected command.
        node: Name,
        /// The base named in the rejected command.
        base: Name,
    },
    /// The node was never assigned a system, so it cannot roll back.
    #[error("node {node} has no system history")]
    NoSystem {
        /// The node named in the rejected command.
        node: Name,
    },
    /// The node has no earlier system that worked.
    #[error("node {node} has no known-good system to roll back to; see `icefield describe node {node}`")]
    NoGoodSystem {
        /// The node named in the rejected command.
        node: Name,
    },
}

fn drained(draining: bool, replicas: u64) -> String {
    match draining {
        true => format!("is draining and still has {}", count(replicas, "replica")),
        false => "is online and not drained".to_owned(),
    }
}
