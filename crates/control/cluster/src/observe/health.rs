use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{Name, Timestamp};

/// The leader's assessment of node health. A node in none of the lists is healthy, or already lost.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Health {
    /// Nodes that have missed heartbeats for a while.
    pub(crate) suspects: BTreeSet<Name>,
    /// Suspects whose lease has expired, but whose failover is held because a network partition is suspected. Each with the start of its
    /// hold.
    pub(crate) held: BTreeMap<Name, Timestamp>,
    /// The time at which the first held node is declared lost. It has no meaning while none is held.
    pub(crate) held_until: Timestamp,
    /// The time at which the last batch of held nodes was declared lost.
    pub(crate) last_batch: Option<Timestamp>,
    /// The nodes to declare lost now, each with the reason.
    pub(crate) declare_lost: BTreeMap<Name, String>,
    /// Reconnected nodes that are in backoff for flapping, each with the time at which it becomes schedulable again.
    pub(crate) flapping: BTreeMap<Name, Timestamp>,
}

impl Health {
    /// Returns true if a node is suspect: no new replicas are placed on it.
    pub(crate) fn is_suspect(&self, node: &str) -> bool {
        self.suspects.contains(node)
    }
}
