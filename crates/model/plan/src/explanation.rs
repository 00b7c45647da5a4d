use icefield_spec::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Assignment, ReplicaId};

/// The reasons why a replica is on its node, or unplaced.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// The replica being explained.
    pub replica: ReplicaId,
    /// The replica's assignment; `None` if it is unplaced.
    pub assignment: Option<Assignment>,
    /// The breakdown of its node's score, as if the replica were placed now.
    pub score: Vec<ScorePart>,
    /// Up to three other nodes that could take the replica, best first.
    pub alternatives: Vec<Alternative>,
    /// The other nodes, which cannot take the replica, grouped by the rule that excludes them.
    pub excluded: Vec<Exclusion>,
}

/// One soft rule's contribution to a node's score.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScorePart {
    /// The rule: `"prefer zone=a"`, `"spread over zone"`, `"balanced"`.
    pub rule: String,
    /// The score; higher is better.
    pub points: f64,
    /// The reason for the score: `"2 of 6 replicas are in zone a"`.
    pub fact: String,
}

/// Another node that could take the replica.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Alternative {
    /// The node name.
    pub node: Name,
    /// The breakdown of the node's score.
    pub score: Vec<ScorePart>,
}

/// The kind of a hard rule, as far as callers tell them apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RuleKind {
    /// The replica is pinned to one node.
    Pin,
    /// A node must have the driver of the replica's program.
    Driver,
    /// Any other rule.
    Other,
}

/// One hard rule that excludes nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Exclusion {
    /// The kind of the rule.
    pub kind: RuleKind,
    /// The rule: `"cpu"`, `"memory"`, `"port 8080"`, `"require disk=ssd"`, `"spread node max 1"`, `"draining"`.
    pub rule: String,
    /// The number of nodes that this rule excludes and no earlier rule does.
    pub nodes: u64,
    /// The names of some of these nodes.
    pub examples: Vec<Name>,
    /// The smallest change after which this rule admits the replica: `"lower memory to 1.4GiB"`.
    pub fix: String,
}
