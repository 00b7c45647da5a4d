use icefield_api::VolumeOwner;
use icefield_spec::Name;
use serde::{Deserialize, Serialize};

/// The reason for which volumes are not released, used again or removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeRefusal {
    /// A daemon has a replica on every node, so its volumes cannot go elsewhere.
    #[error("{} runs on each of its nodes, so {owner} cannot start elsewhere", .owner.service)]
    Daemon {
        /// The owner.
        owner: VolumeOwner,
    },
    /// The owner has no volumes on any node.
    #[error("{owner} is tied to no node by its volumes")]
    NotTied {
        /// The owner.
        owner: VolumeOwner,
    },
    /// The owner is running with its volumes.
    #[error("{owner} runs on {node}; drain {node} first if it is to leave")]
    Running {
        /// The owner.
        owner: VolumeOwner,
        /// The node.
        node: Name,
    },
    /// The volumes are in use.
    #[error("{owner} uses its volumes on {node}; only volumes of what is no longer declared can be removed")]
    InUse {
        /// The owner.
        owner: VolumeOwner,
        /// The node.
        node: Name,
    },
    /// The owner has left no volumes on this node.
    #[error("{owner} has left no volumes on {node}")]
    NotLeft {
        /// The owner.
        owner: VolumeOwner,
        /// The node.
        node: Name,
    },
    /// The volumes belong to a job, whose runs share them.
    #[error("{owner} is a job, and only the volumes of replicas such as db/0 can move")]
    OfJob {
        /// The owner.
        owner: VolumeOwner,
    },
    /// The volumes are moving to a node.
    #[error("the volumes of {owner} are moving to {to}; `icefield volume cancel {owner}` stops that")]
    Moving {
        /// The owner.
        owner: VolumeOwner,
        /// The node.
        to: Name,
    },
    /// The volumes are on this node already.
    #[error("the volumes of {owner} are on {node} already")]
    AlreadyThere {
        /// The owner.
        owner: VolumeOwner,
        /// The node.
        node: Name,
    },
    /// No such node is declared and has joined.
    #[error("no node {node} is declared and has joined; `icefield node list` shows all")]
    NoSuchNode {
        /// The node.
        node: Name,
    },
    /// The node is lost, so nothing can be copied from or to it.
    #[error("{node} is lost, so nothing can be copied from or to it")]
    NodeLost {
        /// The node.
        node: Name,
    },
    /// The owner has left other volumes on the node.
    #[error("{owner} has left older volumes on {node}; `icefield volume remove {owner} {node}` deletes them")]
    LeftThere {
        /// The owner.
        owner: VolumeOwner,
        /// The node.
        node: Name,
    },
    /// The owner has other volumes, which it would lose.
    #[error("{owner} has other volumes now; {}", first(.owner))]
    HasOthers {
        /// The owner.
        owner: VolumeOwner,
    },
}

/// Says how to stop `owner` first.
fn first(owner: &VolumeOwner) -> String {
    match owner.index {
        Some(_) => format!("`icefield scale {} 0` first", owner.service),
        None => "apply a file without it first".into(),
    }
}
