use icefield_placement::ReplicaId;
use icefield_spec::{Name, Revision};
use serde::{Deserialize, Serialize};

/// The reason why a placement change is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum PlaceRejection {
    /// One command changes a replica twice.
    #[error("invalid placement command: {replica} is changed twice")]
    ChangedTwice {
        /// The replica whose placement change was rejected.
        replica: ReplicaId,
    },
    /// A replica that is to be placed is on a node already.
    #[error("cannot place {replica}: it is already on {node}")]
    AlreadyPlaced {
        /// The replica whose placement change was rejected.
        replica: ReplicaId,
        /// The node that the replica is currently placed on.
        node: Name,
    },
    /// A replica is not on the node that the change expects.
    #[error("{replica} is on {}, not on {expected}", .node.as_ref().map_or("no node", Name::as_str))]
    Elsewhere {
        /// The replica whose placement change was rejected.
        replica: ReplicaId,
        /// The node that the replica is currently placed on.
        node: Option<Name>,
        /// The expected node.
        expected: Name,
    },
    /// The target node does not exist.
    #[error("cannot place {replica} on {node}: node not found")]
    NoSuchNode {
        /// The replica whose placement change was rejected.
        replica: ReplicaId,
        /// The target node.
        node: Name,
    },
    /// The replica is not declared.
    #[error("{replica} is not declared")]
    Undeclared {
        /// The replica whose placement change was rejected.
        replica: ReplicaId,
    },
    /// The replica's volumes are on another node.
    #[error("cannot place {replica} on {node}: its volumes pin it to {pinned_to}")]
    Pinned {
        /// The replica whose placement change was rejected.
        replica: ReplicaId,
        /// The target node.
        node: Name,
        /// The node that has the volumes.
        pinned_to: Name,
    },
    /// Another node may still run this singleton.
    #[error("cannot place {replica} on {node}: it is a singleton, and {holder} may still run it")]
    Held {
        /// The replica whose placement change was rejected.
        replica: ReplicaId,
        /// The target node.
        node: Name,
        /// The node that may still run it.
        holder: Name,
    },
    /// The service has no such revision.
    #[error("{replica} has no revision {}", .revision.short())]
    NoSuchRevision {
        /// The replica whose placement change was rejected.
        replica: ReplicaId,
        /// The unknown revision.
        revision: Revision,
    },
    /// A node cannot release a singleton that is still placed on it.
    #[error("cannot release {replica}: it is still placed on {node}")]
    StillPlaced {
        /// The replica whose placement change was rejected.
        replica: ReplicaId,
        /// The node that the replica is still placed on.
        node: Name,
    },
    /// Only one rebalance can be in progress.
    #[error("a rebalance is already in progress; wait for it or stop it first")]
    Rebalancing,
    /// A rebalance only moves replicas.
    #[error("a rebalance can only move {replica}, not change it in place")]
    NotAMove {
        /// The replica whose placement change was rejected.
        replica: ReplicaId,
    },
}
