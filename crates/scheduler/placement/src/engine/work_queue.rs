use std::collections::BTreeSet;

use super::id::{NodeId, ReplicaKey, ServiceId};

/// The dirty parts of the state, which may violate a rule or differ from the desired state.
#[derive(Debug, Default, Clone)]
pub(crate) struct WorkQueue {
    /// Nodes on which a rule may be violated.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// Services with a replica that may violate a rule.
    pub(crate) services: BTreeSet<ServiceId>,
    /// Placed replicas whose revision or ports differ from the desired ones.
    pub(crate) outdated: BTreeSet<ReplicaKey>,
    /// Nodes on which two replicas were assigned the same port.
    pub(crate) port_conflicts: BTreeSet<NodeId>,
    /// Desired replicas that are unplaced.
    pub(crate) unplaced: BTreeSet<ReplicaKey>,
}
