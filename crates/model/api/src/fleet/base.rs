use std::collections::BTreeMap;
use std::fmt;

use icefield_plan::GenerationNumber;
use icefield_spec::{Name, Revision, StorePath, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::bounded;
use crate::{Heartbeat, Line, RolloutEntry, RolloutState, RolloutStatus, Stale};

/// The activation state of a NixOS system on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SystemState {
    /// No system was ever assigned to the node.
    #[default]
    Idle,
    /// The node fetches the system into its store, and verifies it.
    Fetching,
    /// The system is in the store, but needs a reboot of the machine, which waits until no replicas run there.
    NeedsReboot,
    /// The node switches to the system.
    Switching,
    /// The machine reboots into the system.
    Rebooting,
    /// The system is activated, and awaits confirmation by a period of passing health checks.
    Confirming,
    /// The node runs the system and is healthy.
    Active,
    /// The system failed, and the node is rolling back to the previous one.
    RollingBack,
    /// The system failed, and the node has rolled back to the previous one.
    RolledBack,
    /// The node could not switch to the system, or cannot roll back from it.
    Failed,
}

impl SystemState {
    /// Returns true if the state is terminal until another system is assigned.
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Active | Self::RolledBack | Self::Failed)
    }
}

impl fmt::Display for SystemState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Idle => "idle",
            Self::Fetching => "fetching",
            Self::NeedsReboot => "needs a reboot",
            Self::Switching => "switching",
            Self::Rebooting => "rebooting",
            Self::Confirming => "confirming",
            Self::Active => "active",
            Self::RollingBack => "rolling back",
            Self::RolledBack => "rolled back",
            Self::Failed => "failed",
        })
    }
}

/// An agent's report about its node's NixOS system.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SystemReport {
    /// The activation state of the desired system.
    pub state: SystemState,
    /// The desired system: the one last assigned to the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<StorePath>,
    /// The time when it was assigned to the node; see [`icefield_plan::PlannedSystem::requested_at`].
    pub requested_at: Timestamp,
    /// The node's generation that names this system.
    pub generation: GenerationNumber,
    /// The system that the node runs now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<StorePath>,
    /// The reason for the state, if there is one to report.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub message: Line,
    /// The node's drift from its generation.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_DRIFT }>"
    )]
    pub drift: Vec<Line>,
    /// The last failure before this attempt. A node that was cut off may get its next system before it can report that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<Box<SystemFailure>>,
}

/// A system that a node has rolled back, or could not activate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SystemFailure {
    /// The store path of the NixOS system.
    pub system: StorePath,
    /// The time when it was assigned to the node.
    pub requested_at: Timestamp,
    /// The node's generation that named it.
    pub generation: GenerationNumber,
    /// True if the node has returned to its previous system.
    pub rolled_back: bool,
    /// The reason for the failure.
    pub message: Line,
}

/// The outcome of a system on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SystemEntry {
    /// The node's generation that named the system.
    pub generation: GenerationNumber,
    /// The store path of the NixOS system.
    pub system: StorePath,
    /// The time the NixOS system was assigned to the node, in Unix milliseconds.
    pub requested_at: Timestamp,
    /// The time of the outcome, in Unix milliseconds.
    pub at: Timestamp,
    /// The outcome, for which [`SystemState::is_final`] is true.
    pub outcome: SystemState,
    /// The reason for the state, if there is one to report.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// The systems that were assigned to a node, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeHistory {
    /// The schema version of the response.
    pub schema: u32,
    /// The node whose OS history is listed.
    pub node: Name,
    /// The outcomes; the cluster keeps the last twenty.
    pub entries: Vec<SystemEntry>,
    /// The freshness of a stale read; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}

/// A base that has a system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BaseStatus {
    /// The base's name.
    pub name: Name,
    /// The desired system of the base's nodes.
    pub system: StorePath,
    /// The number of the base's nodes that have joined and whose agents can activate systems.
    pub desired: u32,
    /// The number of those nodes that run the system and have stayed healthy with it.
    pub updated: u32,
    /// The number of other nodes, whose agents cannot activate systems. They are skipped.
    pub unsupported: u32,
    /// The number of nodes that still have to switch, without lost ones. Until the first has joined, these are all declared ones.
    pub pending: u32,
    /// The number of nodes that keep another system, because they are lost, have failed after the rollout, or were switched by hand.
    pub held: u32,
    /// The rollout in progress, or the last one. Its revisions are hashes of systems.
    pub rollout: RolloutStatus,
}

impl BaseStatus {
    /// Returns the state of the rollout, which counts as failed if nodes stay on other systems.
    pub fn outcome(&self) -> RolloutState {
        if self.rollout.state == RolloutState::Done && self.unsupported + self.held > 0 {
            RolloutState::Failed
        } else {
            self.rollout.state
        }
    }
}

/// The response to a [`crate::RolloutAction`] on a base.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BaseRolloutResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The name of the base (node OS configuration).
    pub base: Name,
    /// The status of its rollout after the action.
    pub rollout: RolloutStatus,
}

/// The rollouts of a base.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BaseHistory {
    /// The schema version of the response.
    pub schema: u32,
    /// The name of the base (node OS configuration).
    pub base: Name,
    /// The systems, by the revisions that [`Self::rollouts`] uses.
    pub systems: BTreeMap<Revision, StorePath>,
    /// The last rollouts, newest first. The first one is in progress, or was the last.
    pub rollouts: Vec<RolloutEntry>,
    /// The freshness of a stale read; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}
