use std::fmt;

use icefield_pki::Identity;
use icefield_spec::{Bytes, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Line;

/// A problem of a machine that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeCondition {
    /// The affected node or server.
    pub machine: Identity,
    /// The time the condition began, in Unix milliseconds.
    pub since: Timestamp,
    /// The kind, with its details.
    #[serde(flatten)]
    pub kind: NodeConditionKind,
}

/// The kind of a node condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum NodeConditionKind {
    /// The server is unreachable. For nodes, [`crate::NodeState`] shows this.
    Unreachable,
    /// The disk is nearly full. A server becomes read-only, and a node unschedulable.
    FullDisk(FullDisk),
    /// The certificate expires soon, because automatic renewal has not happened.
    CertificateExpiring {
        /// The time when the certificate expires, in Unix milliseconds.
        expires: Timestamp,
    },
    /// The node's clock drifts relative to its server's. At 20,000 parts per million, leases are no longer safe.
    RunawayClock {
        /// The drift in parts per million; positive if the clock runs fast.
        ppm: i32,
    },
    /// The agent cannot read its newest node config, so the node is unschedulable.
    UnreadableConfig {
        /// The agent's error.
        reason: Line,
    },
}

/// A disk that is nearly full.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FullDisk {
    /// The free space in bytes, rounded down to whole MiB, so that it does not change with every write.
    pub free: Bytes,
    /// The path of the machine's data directory, which is on this disk.
    pub path: Line,
}

impl FullDisk {
    /// Describes the disk of `path`, on which `free` bytes are free.
    pub fn new(free: u64, path: &std::path::Path) -> Self {
        const MIB: u64 = 1 << 20;
        Self { free: Bytes::new(free / MIB * MIB), path: path.display().to_string().into() }
    }
}

impl fmt::Display for FullDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} MiB free at {}", self.free.get() >> 20, self.path)
    }
}

/// Describes a clock that gains `ppm` parts per million: `"runs 0.8% slower than its server's"`.
pub fn describe_clock_drift(ppm: i32) -> String {
    let direction = if ppm < 0 { "slower" } else { "faster" };
    format!("runs {:.1}% {direction} than its server's", f64::from(ppm).abs() / 1e4)
}

impl NodeConditionKind {
    /// Returns true if a node with this condition cannot start replicas.
    pub const fn blocks_starts(&self) -> bool {
        matches!(self, Self::FullDisk(_) | Self::UnreadableConfig { .. })
    }

    /// Returns true if both are of the same kind, whatever the details.
    pub fn is_same_kind(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }
}
