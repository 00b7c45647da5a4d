//! Finds the services and jobs that must run on one node because they share volumes.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::VolumeOwner;
use icefield_spec::{ServiceName, Unit};

/// A connected component of the graph of shared volumes and their users.
#[derive(Debug, Default)]
pub(crate) struct VolumeGroup {
    /// The services and jobs.
    pub(crate) users: BTreeSet<ServiceName>,
    /// The shared volumes, also those that do not exist yet.
    pub(crate) shared: BTreeSet<VolumeOwner>,
}

impl VolumeGroup {
    /// Returns the groups that `units` form. A service may occur with several units.
    pub(super) fn all<'a>(units: impl Iterator<Item = (&'a ServiceName, &'a Unit)>) -> Vec<Self> {
        let mut volumes_of: BTreeMap<&ServiceName, Vec<VolumeOwner>> = BTreeMap::new();
        let mut users_of: BTreeMap<VolumeOwner, Vec<&ServiceName>> = BTreeMap::new();
        for (user, unit) in units {
            for volume in shared_by(user, unit) {
                users_of.entry(volume.clone()).or_default().push(user);
                volumes_of.entry(user).or_default().push(volume);
            }
        }
        let mut groups = Vec::new();
        while let Some(first) = volumes_of.keys().next().copied() {
            let mut group = Self::default();
            let mut pending = vec![first];
            while let Some(user) = pending.pop() {
                group.users.insert(user.clone());
                for volume in volumes_of.remove(user).unwrap_or_default() {
                    pending.extend(users_of.remove(&volume).unwrap_or_default());
                    group.shared.insert(volume);
                }
            }
            groups.push(group);
        }
        groups
    }

    /// True if `owner` is one of the shared volumes, or a replica or job that uses one.
    pub(super) fn contains(&self, owner: &VolumeOwner) -> bool {
        if owner.shared { self.shared.contains(owner) } else { self.users.contains(&owner.service) }
    }
}

/// Returns the shared volumes of a unit of the service or job `user`.
pub(super) fn shared_by(user: &ServiceName, unit: &Unit) -> impl Iterator<Item = VolumeOwner> {
    unit.shared_volumes().map(|name| VolumeOwner::shared(user, name))
}
