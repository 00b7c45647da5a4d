use icefield_spec::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Assignment, ReplicaId};

/// One difference between the current placement and the proposed one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// The affected replica.
    pub replica: ReplicaId,
    /// The kind of change.
    #[serde(flatten)]
    pub kind: ChangeKind,
    /// A short reason: `"node n3 is lost"`.
    pub reason: String,
}

/// The kind of change to a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "action", rename_all = "lowercase")]
pub enum ChangeKind {
    /// An unplaced replica is placed.
    Place {
        /// The replica's new assignment.
        to: Assignment,
    },
    /// The replica moves to another node.
    Move {
        /// The node that the replica was on.
        from: Name,
        /// The replica's new assignment.
        to: Assignment,
    },
    /// The replica stays on its node but gets another revision or other ports.
    Replace {
        /// The replica's new revision and ports.
        to: Assignment,
    },
    /// The replica is no longer desired, or no node can keep it.
    Remove {
        /// The node that the replica was on.
        from: Name,
    },
}
