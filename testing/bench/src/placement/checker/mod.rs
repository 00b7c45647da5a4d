//! Finds the errors of a placement from the public inputs alone. It shares no code with the engine, so that it does
//! not repeat the engine's errors.
//!
//! A demand's rules on its own replicas (labels, taints, sizes, ports, pins, other services nearby) hold for those
//! replicas. Rules that count a service's replicas (a spread, one per node) hold for all replicas of the service,
//! whichever demand declares them.

mod affinity;
mod capacity;
mod domains;
mod placed;
mod ports;
mod quota;
mod single_replica;
mod spread;
#[cfg(test)]
mod tests;
mod violations;

use std::collections::BTreeMap;

use icefield_placement::{Demand, Host, Placement, Unplaced};
use icefield_spec::{Name, Quota, ServiceName};

pub(crate) use violations::Violations;

/// A placement to check, with the inputs that it was decided from.
pub(crate) struct Case<'a> {
    pub(crate) hosts: &'a BTreeMap<Name, Host>,
    pub(crate) services: &'a BTreeMap<ServiceName, Vec<Demand>>,
    pub(crate) quotas: &'a BTreeMap<Name, Quota>,
    /// The node and the ports of every placed replica.
    pub(crate) placement: &'a Placement,
    /// The replicas that the engine reports as unschedulable.
    pub(crate) unplaced: &'a [Unplaced],
    /// True if nothing was placed before. Only then are the rules checked that hold for new replicas alone: a cordoned
    /// node takes none, and a spread has a largest skew.
    pub(crate) cold: bool,
}

/// Returns every violation of a hard rule.
pub(crate) fn check(case: &Case<'_>) -> Violations {
    let mut violations = Violations::default();
    let placed = placed::locate(case, &mut violations);
    single_replica::check(case, &placed, &mut violations);
    capacity::check(&placed, &mut violations);
    ports::check(&placed, &mut violations);
    let mut domains = domains::Domains::new(&placed.hosts);
    spread::check(case, &placed, &mut domains, &mut violations);
    affinity::check(&placed, &mut domains, &mut violations);
    quota::check(case, &placed, &mut violations);
    violations
}
