//! The risk that a node fails soon.

use std::fmt;

use icefield_spec::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The risk of a node that shows signs of failing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Risk {
    /// The severity of the node's failure risk.
    pub level: RiskLevel,
    /// The failure signal that contributed most when the risk reached its current level.
    pub signal: FailureSignal,
}

/// A level of risk. Nodes are avoided only under `placement(risks = "avoid")`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RiskLevel {
    /// The node gets less traffic, and new replicas prefer other nodes.
    Raised,
    /// The node's replicas are also evicted.
    High,
}

/// An observation that often comes before a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FailureSignal {
    /// The kernel has reported memory errors.
    MemoryErrors,
    /// The kernel has reported file system errors.
    DiskErrors,
    /// Heartbeats came late.
    LateHeartbeats,
    /// The agent or the machine was restarted.
    Restarts,
    /// The clock is far from those of the other nodes.
    BadClock,
    /// The node was declared lost.
    Lost,
    /// Another node with the same label `rack` was declared lost.
    LossInRack,
    /// Another node with the same label `zone` was declared lost.
    LossInZone,
}

/// The state of a machine's hardware.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hardware {
    /// The number of memory errors since boot, including corrected ones.
    pub memory_errors: u64,
    /// The number of file system errors.
    pub disk_errors: u64,
    /// The machine's wall-clock time.
    pub clock: Timestamp,
}

impl RiskLevel {
    /// Returns the load-balancing weight of a node at this level; a node without a risk has 1.
    pub const fn weight(self) -> f64 {
        match self {
            Self::Raised => 0.5,
            Self::High => 0.1,
        }
    }
}

impl fmt::Display for RiskLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Raised => "raised",
            Self::High => "high",
        })
    }
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let signal = match self.signal {
            FailureSignal::MemoryErrors => "memory errors",
            FailureSignal::DiskErrors => "disk errors",
            FailureSignal::LateHeartbeats => "late heartbeats",
            FailureSignal::Restarts => "restarts",
            FailureSignal::BadClock => "clock skew",
            FailureSignal::Lost => "recently lost",
            FailureSignal::LossInRack => "nodes lost in its rack",
            FailureSignal::LossInZone => "nodes lost in its zone",
        };
        write!(f, "{} risk of failure: {signal}", self.level)
    }
}
