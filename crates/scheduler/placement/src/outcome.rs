use std::sync::Arc;

use icefield_plan::{Change, Exclusion, ReplicaId};

/// An engine's proposal: the changes to the current placement, and the replicas that cannot be placed.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Solution {
    /// The changes, ordered by service and index. Empty if the current placement can stay as it is.
    pub changes: Vec<Change>,
    /// The unschedulable replicas, ordered by service and index.
    pub unplaced: Vec<Unplaced>,
}

/// An unschedulable replica.
#[derive(Debug, Clone, PartialEq)]
pub struct Unplaced {
    /// The affected replica.
    pub replica: ReplicaId,
    /// The rules that exclude the nodes. Identical replicas share this list. It is never empty.
    pub reasons: Arc<Vec<Exclusion>>,
}
