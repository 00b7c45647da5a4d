use std::collections::BTreeMap;

use super::id::{ReplicaKey, ServiceId};
use super::world::World;

/// The reason why a desired replica is evicted from its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum EvictionReason {
    /// The replica violates a hard rule there. The text says which one and how.
    ViolatesRule(String),
    /// The replica was preempted by this higher-priority service.
    Preempted(ServiceId),
    /// The replica was moved so that others fit.
    Repacked,
    /// The replica was moved to improve the overall placement.
    Rebalanced,
}

/// The evicted replicas, with their reasons.
pub(crate) type Evictions = BTreeMap<ReplicaKey, EvictionReason>;

impl EvictionReason {
    /// Returns a human-readable reason.
    pub(crate) fn describe(&self, world: &World) -> String {
        match self {
            Self::ViolatesRule(reason) => reason.clone(),
            Self::Preempted(by) => format!("preempted by {}, which has a higher priority", world.service(*by).name),
            Self::Repacked => "moved to free capacity for other replicas".into(),
            Self::Rebalanced => "the new node has a better score".into(),
        }
    }
}
