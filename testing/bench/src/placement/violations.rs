use icefield_placement::{Placement, Unplaced};
use icefield_placement_checker::audit;
use icefield_placement_checker::fleet::Fleet;

use super::fleet::InitialFleet;

/// Violations: their number, and descriptions of the first few.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Violations {
    pub(crate) count: u64,
    pub(crate) first: Vec<String>,
}

impl Violations {
    const SHOWN: usize = 5;

    /// Checks a placement of `fleet`. `is_cold` is true if nothing was placed before.
    pub(crate) fn of(fleet: &InitialFleet, placement: &Placement, unplaced: &[Unplaced], is_cold: bool) -> Self {
        let (hosts, services, quotas) = (fleet.hosts.clone(), fleet.services.clone(), fleet.quotas.clone());
        let fleet = Fleet { hosts, services, quotas, placement: placement.clone(), ..Fleet::default() };
        let found = audit(&fleet, unplaced, is_cold);
        Self { count: found.len() as u64, first: found.into_iter().take(Self::SHOWN).collect() }
    }

    /// Adds the violations of `other`.
    pub(crate) fn add(&mut self, other: Self) {
        self.count += other.count;
        self.first.extend(other.first);
        self.first.truncate(Self::SHOWN);
    }
}
