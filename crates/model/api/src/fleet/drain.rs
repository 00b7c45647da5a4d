use icefield_plan::{Exclusion, ReplicaId};
use icefield_spec::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::NodeState;

/// A preview of a node's drain, or the remaining work of one in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainReport {
    /// The schema version of the response.
    pub schema: u32,
    /// The node being drained.
    pub node: Name,
    /// The node's state: `draining` during a drain.
    pub state: NodeState,
    /// True once the agent has stopped all evicted replicas.
    pub stopped: bool,
    /// The replicas on the node, sorted by name.
    pub replicas: Vec<DrainedReplica>,
    /// Replicas of other nodes that would move to make room.
    pub others: Vec<ReplicaMove>,
}

impl DrainReport {
    /// Returns true once nothing runs on the node any more.
    pub fn is_done(&self) -> bool {
        self.replicas.is_empty() && self.stopped
    }

    /// Returns the replicas whose data is on the node. They are down until the node is uncordoned.
    pub fn unavailable_replicas(&self) -> impl Iterator<Item = &ReplicaId> {
        let down =
            |row: &&DrainedReplica| matches!(row.outcome, DrainOutcome::Stops { reason: PinReason::Volumes, .. });
        self.replicas.iter().filter(down).map(|row| &row.replica)
    }
}

/// A replica on a node that is drained.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainedReplica {
    /// The replica affected by the drain.
    pub replica: ReplicaId,
    /// The effect of the drain on the replica.
    #[serde(flatten)]
    pub outcome: DrainOutcome,
}

/// The effect of a drain on a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
pub enum DrainOutcome {
    /// The replica is rescheduled to another node.
    Moves {
        /// The destination node.
        to: Name,
        /// True for a singleton, which must stop on the drained node before starting on the destination.
        stops_first: bool,
        /// The condition that currently blocks the eviction.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        waits_for: Option<DisruptionWait>,
    },
    /// The replica is stopped after all others are evicted, and restarted when the node is uncordoned.
    Stops {
        /// The reason the replica is pinned to the node.
        reason: PinReason,
        /// The condition that currently blocks the stop.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        waits_for: Option<DisruptionWait>,
    },
    /// The replica fits on no other node, which blocks the drain.
    Stays {
        /// The rules that keep it off the other nodes; empty if there are no other nodes.
        obstacles: Vec<Exclusion>,
    },
    /// The replica is a job attempt, and runs to completion.
    Completes,
}

/// The reason why a replica is pinned to its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PinReason {
    /// The replica belongs to a daemon, which runs on every node.
    Daemon,
    /// The replica has local volumes on the node.
    Volumes,
}

/// The reason why planned work cannot stop a replica yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "reason", rename_all = "kebab-case")]
pub enum DisruptionWait {
    /// Its service is being rolled out.
    Rollout,
    /// Its service already has as many unavailable replicas as `max_unavailable` allows.
    Unavailable {
        /// One of those replicas.
        replica: ReplicaId,
    },
    /// More replicas than `max_unavailable` would have to stop together.
    TooMany,
}

impl std::fmt::Display for DisruptionWait {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Rollout => f.write_str("waiting for its rollout to finish"),
            Self::Unavailable { replica } => write!(f, "waiting for {replica} to be ready, because of max_unavailable"),
            Self::TooMany => f.write_str("blocked, because more replicas than max_unavailable would stop together"),
        }
    }
}

/// A replica that moves from one node to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaMove {
    /// The replica affected by the drain.
    pub replica: ReplicaId,
    /// The source node.
    pub from: Name,
    /// The destination node.
    pub to: Name,
}
