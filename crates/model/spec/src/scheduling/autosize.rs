//! Vertical autoscaling.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Bytes, Cpu, Millis, Unit};

/// The CPU and the memory of one replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Size {
    /// The CPU request.
    pub cpu: Cpu,
    /// The memory request, which is also the limit unless the unit has its own.
    pub memory: Bytes,
}

/// The vertical autoscaling settings of a service. The unit's own size is the initial one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Autosize {
    /// The bounds for the CPU; absent if it is fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Bounds<Cpu>>,
    /// The bounds for the memory; absent if it is fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<Bounds<Bytes>>,
    /// The period of the usage's seasonality.
    pub day: Millis,
}

/// The amounts of one resource that the cluster may choose from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "{T}Bounds")]
pub struct Bounds<T> {
    /// The smallest size that the autoscaler may choose.
    pub min: T,
    /// The largest size that the autoscaler may choose.
    pub max: T,
    /// True if changes are only proposed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recommend: bool,
}

impl<T: Ord + Copy> Bounds<T> {
    /// Clamps an amount to the bounds.
    pub fn clamp(&self, amount: T) -> T {
        amount.min(self.max).max(self.min)
    }
}

impl Unit {
    /// Returns the declared size.
    pub const fn size(&self) -> Size {
        Size { cpu: self.cpu, memory: self.memory }
    }

    /// Returns the bounds for the CPU, if the cluster changes it.
    pub fn auto_cpu(&self) -> Option<Bounds<Cpu>> {
        self.autosize?.cpu.filter(|bounds| !bounds.recommend)
    }

    /// Returns the bounds for the memory, if the cluster changes it.
    pub fn auto_memory(&self) -> Option<Bounds<Bytes>> {
        self.autosize?.memory.filter(|bounds| !bounds.recommend)
    }

    /// True if the cluster changes its CPU or its memory.
    pub fn is_autosized(&self) -> bool {
        self.auto_cpu().is_some() || self.auto_memory().is_some()
    }

    /// Returns the size nearest to `desired` that a replica of this unit can have.
    pub fn nearest_size(&self, desired: Size) -> Size {
        Size {
            cpu: self.auto_cpu().map_or(self.cpu, |bounds| bounds.clamp(desired.cpu)),
            memory: self.auto_memory().map_or(self.memory, |bounds| bounds.clamp(desired.memory)),
        }
    }

    /// True if resizing needs a restart. The memory limit of containers and VMs is fixed at start, as is a VM's vCPU count.
    pub fn resize_needs_restart(&self, from: Size, to: Size) -> bool {
        let cores = |size: Size| size.cpu.millis().div_ceil(1_000);
        let has_other_vcpus = self.run.vm().is_some_and(|vm| vm.vcpus.is_none()) && cores(from) != cores(to);
        let has_other_limit = self.memory_limit.is_none() && from.memory != to.memory;
        self.run.is_sandboxed() && (has_other_limit || has_other_vcpus)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cpu {}, memory {}", self.cpu, self.memory)
    }
}
