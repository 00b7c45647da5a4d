use icefield_api::Capacity;
use icefield_plan::GenerationNumber;
use icefield_spec::Timestamp;
use serde::{Deserialize, Serialize};

/// The cluster's record of a node whose agent has registered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The address of the node's replicas.
    pub address: String,
    /// The URL of the agent's own API.
    pub api: String,
    /// The machine's capacity.
    pub capacity: Capacity,
    /// The agent's drivers.
    pub drivers: Vec<String>,
    /// The time when the agent was started, by its own clock.
    pub started: Timestamp,
    /// True if the node was declared lost.
    pub lost: bool,
    /// True if an operator has removed the node: it counts as lost until another agent joins. The record stays, because
    /// the numbers of generations must not start again.
    pub removed: bool,
    /// True if the node takes no new replicas.
    pub cordoned: bool,
    /// True if all replicas are to leave the node.
    pub draining: bool,
    /// The grade of its clock; `None` if it has no source of time, or was not heard of since it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<super::ClockGrade>,
    /// The number of the newest generation.
    pub generation: GenerationNumber,
    /// The hash of the newest generation's plan; `None` if no spec has declared the node yet.
    pub hash: Option<icefield_spec::Revision>,
}
