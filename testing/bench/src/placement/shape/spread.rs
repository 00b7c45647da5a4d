//! Services that are spread evenly over nodes, and over three zones with a skew of at most one (scheduler_perf allows
//! five).

use icefield_spec::Spread;

use super::basic;
use crate::placement::fleet::{InitialFleet, name, service};
use crate::placement::sizes::Sizes;

/// Generates equal services that are all spread.
pub(super) fn fleet(sizes: &Sizes) -> InitialFleet {
    let mut fleet = basic::nodes(sizes);
    for (number, replicas) in (0..).zip(sizes.split(Sizes::REPLICAS_PER_SERVICE)) {
        let mut service = service(number, replicas, basic::CPU, basic::MEMORY);
        let zones = Spread { max_skew: Some(1), ..Spread::over("zone") };
        service.rules.spread = vec![zones, Spread::over("node")];
        fleet.add_service(name("service", number), &service);
    }
    fleet
}
