//! Measured CPU usage as a cost. It is a resource without a limit, of which everything beyond a node's soft capacity is reserve.

use icefield_spec::{Amount, Cpu};

use crate::{Demand, Host, Objective, Weight};

/// The resource that represents measured CPU usage, in millicores.
const CPU_USAGE: &str = "cpu-in-use";
/// Each node's capacity of that resource. It is effectively unlimited, so usage only affects the score.
const UNLIMITED: u64 = 1 << 40;
/// The percentage of a node's CPUs that can be in use at no cost.
const SOFT_CAPACITY: u64 = 70;
/// The cost per millicore above the soft capacity, in billionths of a point: 100 points per core.
const OVERLOAD_COST: Weight = Weight { factor: 100_000_000, shift: 0 };

impl Host {
    /// Lets the node take replicas with a [measured usage](Demand::set_cpu_usage).
    pub fn track_cpu_usage(&mut self) {
        let soft_capacity = (self.cpu.millis().saturating_mul(SOFT_CAPACITY) / 100).min(UNLIMITED);
        self.resources.insert(CPU_USAGE.into(), Amount::Count(UNLIMITED));
        self.reserve.resources.insert(CPU_USAGE.into(), Amount::Count(UNLIMITED - soft_capacity));
    }
}

impl Objective {
    /// Penalizes nodes whose replicas use more than 70 % of their CPU, whatever they request.
    pub fn price_cpu_usage(&mut self) {
        self.soft_reserve.insert(CPU_USAGE.into(), OVERLOAD_COST);
    }
}

impl Demand {
    /// Sets the measured usage of each replica. They then fit only on nodes that [track it](Host::track_cpu_usage).
    pub fn set_cpu_usage(&mut self, used: Cpu) {
        // Clamp implausible reports: no replica uses a thousand cores.
        self.resources.insert(CPU_USAGE.into(), Amount::Count(used.millis().min(1_000_000)));
    }
}
