//! The sizes of replicas: declared, used and proposed.

use std::fmt;

use icefield_spec::{Bytes, Cpu, Millis, Size};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The resource requests of a service's replicas, compared with their usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sizing {
    /// The resource request: declared, or chosen by the cluster.
    pub requested: Size,
    /// The maximum CPU request that the cluster may choose; absent if it does not manage CPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_cpu: Option<Cpu>,
    /// The maximum memory request that the cluster may choose; absent if it does not manage memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_memory: Option<Bytes>,
    /// A replica's mean CPU usage over the last day, and its peak memory over the last seven days.
    pub used: Option<Size>,
    /// The recommended size for that usage, ignoring bounds.
    pub proposed: Option<Size>,
    /// The duration covered by usage data in the last day.
    pub measured: Millis,
    /// True if its memory is not reduced, because a replica was OOM-killed in the last seven days.
    pub killed: bool,
    /// The number of replicas that still have to be resized.
    pub waiting: u32,
}

impl Sizing {
    /// True if the cluster chooses the size, or if the recommendation is above the request or below half of it.
    pub fn is_notable(&self) -> bool {
        let differs = |requested: u64, proposed: u64| proposed > requested || proposed < requested / 2;
        let requested = self.requested;
        let is_auto = self.max_cpu.is_some() || self.max_memory.is_some();
        is_auto
            || self.proposed.is_some_and(|Size { cpu, memory }| {
                differs(requested.cpu.millis(), cpu.millis()) || differs(requested.memory.get(), memory.get())
            })
    }
}

/// The reason for a resize.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResizeReason {
    /// The new size is based on measured usage; see [`Sizing::used`].
    Use(Size),
    /// A replica uses this much memory, which is near its limit.
    NearLimit(Bytes),
    /// A replica was OOM-killed at this limit.
    Killed(Bytes),
}

impl fmt::Display for ResizeReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Use(Size { cpu, memory }) => {
                write!(f, "sized for peak usage plus a margin (mean cpu {cpu}, peak memory {memory})")
            }
            Self::NearLimit(used) => write!(f, "a replica uses {used}, which is near its limit"),
            Self::Killed(limit) => write!(f, "a replica was OOM-killed at {limit}"),
        }
    }
}
