use std::collections::BTreeMap;

use super::id::{ReplicaKey, ServiceId};
use super::world::World;

/// The reason why a wanted replica must leave its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum EvictionReason {
    /// The replica breaks a hard rule there. The text says which one and how.
    ViolatesRule(String),
    /// A replica of this service takes the room, since its priority is higher.
    Preempted(ServiceId),
    /// The replica was moved so that others find room.
    Repacked,
    /// The replica was moved because the whole placement is better with it elsewhere.
    Rebalanced,
}

/// The reasons why wanted replicas must leave their nodes.
pub(crate) type Evictions = BTreeMap<ReplicaKey, EvictionReason>;

impl EvictionReason {
    /// Describes the reason for people.
    pub(crate) fn describe(&self, world: &World) -> String {
        match self {
            Self::ViolatesRule(reason) => reason.clone(),
            Self::Preempted(by) => format!("preempted by {}, which has a higher priority", world.service(*by).name),
            Self::Repacked => "moved to free capacity for other replicas".into(),
            Self::Rebalanced => "its new node has a better score".into(),
        }
    }
}
