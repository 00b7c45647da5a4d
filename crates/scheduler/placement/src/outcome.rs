use std::sync::Arc;

use icefield_spec::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Assignment, Exclusion, ReplicaId};

/// An engine's proposal: the changes to the current placement, and the replicas that cannot be placed.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Solution {
    /// The changes, ordered by service and index. Empty if the current placement can stay as it is.
    pub changes: Vec<Change>,
    /// The unschedulable replicas, ordered by service and index.
    pub unplaced: Vec<Unplaced>,
}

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

/// An unschedulable replica.
#[derive(Debug, Clone, PartialEq)]
pub struct Unplaced {
    /// The affected replica.
    pub replica: ReplicaId,
    /// The rules that exclude the nodes. Identical replicas share this list. It is never empty.
    pub reasons: Arc<Vec<Exclusion>>,
}
