//! The sizes of replicas: declared, used and proposed.

use std::fmt;

use icefield_spec::{Bytes, Cpu, Millis, Size};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The size of a service's replicas beside their use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sizing {
    /// The size that is asked of nodes: the declared one, or the one that the cluster has chosen.
    pub requested: Size,
    /// The most CPU that the cluster may choose; absent if it does not change the CPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_cpu: Option<Cpu>,
    /// The same for the memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_memory: Option<Bytes>,
    /// The mean CPU of a replica in the last day, and the most memory of one in the last seven.
    pub used: Option<Size>,
    /// The size that fits that use, without regard to any bounds.
    pub proposed: Option<Size>,
    /// The time for which the use was measured in the last day.
    pub measured: Millis,
    /// True if it keeps its memory, because a replica was killed for want of it in the last seven days.
    pub killed: bool,
    /// The number of replicas that do not have the size that is asked for yet.
    pub waiting: u32,
}

impl Sizing {
    /// True if the cluster chooses the size, or if the proposal is less than half or more than all of what is asked.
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

/// The reason for another size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SizeReason {
    /// The measured use fits it; see [`Sizing::used`].
    Use(Size),
    /// A replica uses this much memory, which is near its limit.
    NearLimit(Bytes),
    /// A replica was killed at this limit.
    Killed(Bytes),
}

impl fmt::Display for SizeReason {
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
