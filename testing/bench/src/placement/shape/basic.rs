//! Services that need only CPU and memory, on equal nodes.

use crate::placement::fleet::{InitialFleet, host, name, service};
use crate::placement::sizes::Sizes;

/// The CPU that a replica needs in scheduler_perf, in millicores.
pub(super) const CPU: u64 = 100;
/// The memory that a replica needs in scheduler_perf, in bytes.
pub(super) const MEMORY: u64 = 500 << 20;

/// Generates equal services on equal nodes.
pub(super) fn fleet(sizes: &Sizes) -> InitialFleet {
    let mut fleet = nodes(sizes);
    for (number, replicas) in (0..).zip(sizes.split(Sizes::REPLICAS_PER_SERVICE)) {
        fleet.add_service(name("service", number), &service(number, replicas, CPU, MEMORY));
    }
    fleet
}

/// Generates the nodes of scheduler_perf, with 4 cores and 32 GiB each. They are larger if the replicas would fill more
/// than half of that.
pub(super) fn nodes(sizes: &Sizes) -> InitialFleet {
    let each = u64::from(sizes.replicas.div_ceil(sizes.nodes));
    let cpu = (2 * each * CPU).max(4_000);
    let memory = (2 * each * MEMORY).max(32 << 30);
    let mut fleet = InitialFleet::default();
    for number in 0..sizes.nodes {
        fleet.add_host(host(number, cpu, memory));
    }
    fleet
}
