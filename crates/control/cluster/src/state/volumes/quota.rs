//! A team's disk quota, applied to volumes. Placement counts only replicas, but the volumes of a deleted branch still fill the disk.

use std::collections::BTreeMap;

use icefield_api::{OrphanReason, VolumeOwner};
use icefield_spec::{Bytes, Name, ServiceName, Spec};

use super::{VolumeRecord, VolumeTable};
use crate::State;

/// The local volumes that a spec declares with a size, by owner without replica index, and key.
struct SizedVolumes(BTreeMap<(VolumeOwner, Name), SizedVolume>);

#[derive(Clone, Copy, Default)]
struct SizedVolume {
    size: Bytes,
    /// The number of replicas that may each have one; 1 for a job or a shared volume.
    count: u32,
}

impl SizedVolume {
    fn total_bytes(self) -> u64 {
        self.size.get().saturating_mul(u64::from(self.count))
    }
}

impl SizedVolumes {
    fn of(spec: &Spec, includes: impl Fn(&ServiceName) -> bool) -> Self {
        let mut volumes = BTreeMap::<_, SizedVolume>::new();
        for (name, unit) in spec.units().filter(|(name, unit)| unit.is_pinned() && includes(name)) {
            let user = VolumeOwner { shared: false, service: name.clone(), index: None };
            for key in unit.local_volumes() {
                let Some(size) = unit.volumes[key].size else { continue };
                let (owner, key) = user.resolve(unit, key);
                let count = match spec.services.get(name) {
                    Some(service) if !owner.shared => service.max_replicas(),
                    _ => 1,
                };
                let volume = volumes.entry((owner, key)).or_default();
                *volume = SizedVolume { size: size.max(volume.size), count };
            }
        }
        Self(volumes)
    }

    fn get(&self, owner: &VolumeOwner, record: &VolumeRecord) -> Option<SizedVolume> {
        self.0.get(&(VolumeOwner { index: None, ..owner.clone() }, record.key.clone())).copied()
    }

    /// Returns true if `record` is a part of [`Self::total_bytes`].
    fn covers(&self, owner: &VolumeOwner, record: &VolumeRecord) -> bool {
        self.get(owner, record).is_some_and(|volume| owner.index.is_none_or(|index| index.get() < volume.count))
    }

    /// Returns the largest size that `record` has had. Declaring a smaller one deletes no data.
    fn largest_size(&self, owner: &VolumeOwner, record: &VolumeRecord) -> Option<Bytes> {
        record.size.max(self.get(owner, record).map(|volume| volume.size))
    }

    fn total_bytes(&self) -> u64 {
        self.0.values().map(|volume| volume.total_bytes()).fold(0, u64::saturating_add)
    }

    fn adds_to(&self, before: &Self) -> bool {
        self.0.iter().any(|(key, new)| before.0.get(key).is_none_or(|old| new.total_bytes() > old.total_bytes()))
    }
}

impl VolumeTable {
    /// Records the sizes in a spec that is being replaced.
    pub(super) fn remember_sizes(&mut self, replaced: &Spec) {
        let declared = SizedVolumes::of(replaced, |_| true);
        let outdated = self.iter().filter(|(owner, record)| record.size != declared.largest_size(owner, record));
        let owners: Vec<VolumeOwner> = outdated.map(|(owner, _)| owner.clone()).collect();
        for owner in owners {
            self.edit(&owner, |records| {
                for record in records {
                    record.size = declared.largest_size(&owner, record);
                }
            });
        }
    }
}

impl State {
    /// Describes how the volumes of `team` and its environments would exceed its disk quota under the spec `after`. A spec that adds
    /// nothing always passes, so that a team above its quota can still release and clean up.
    pub(crate) fn exceeded_disk_quota(&self, team: &Name, after: &Spec) -> Option<String> {
        let quota = Bytes::new(after.namespaces.get(team)?.resources.get("disk")?.get());
        // A new environment has no record until `after` is applied.
        let is_own = |name: &ServiceName| {
            self.is_of_team(name, Some(team.as_str())) || name.namespace().is_some_and(|own| team == after.team_of(own))
        };
        let old = SizedVolumes::of(self.spec.as_deref()?, is_own);
        let new = SizedVolumes::of(after, is_own);
        if !new.adds_to(&old) {
            return None;
        }
        let orphaned_bytes = |declared: &SizedVolumes| {
            let orphans = self.volumes.iter().filter(|(owner, record)| {
                // The team is not charged for copies that a move, a restore or an operator has left.
                let may_return = record.is_current() || record.orphan_reason() == Some(OrphanReason::Detached);
                may_return && is_own(&owner.service) && !declared.covers(owner, record)
            });
            let sizes = orphans.filter_map(|(owner, record)| old.largest_size(owner, record));
            sizes.map(Bytes::get).fold(0, u64::saturating_add)
        };
        let orphaned = Bytes::new(orphaned_bytes(&new));
        let total = Bytes::new(new.total_bytes().saturating_add(orphaned.get()));
        if total <= quota || total.get() <= old.total_bytes().saturating_add(orphaned_bytes(&old)) {
            return None;
        }
        let excess = format!("team {team} would have {total} of volumes, but its disk quota is {quota}");
        if orphaned.get() == 0 {
            return Some(excess);
        }
        Some(format!(
            "{excess}; {orphaned} are orphaned: delete them in the dashboard or with `icefield volume remove`"
        ))
    }

    /// Returns true if `name` is in the namespace `team` or one of its environments, even a deleted one. `None` is no namespace.
    pub(super) fn is_of_team(&self, name: &ServiceName, team: Option<&str>) -> bool {
        name.namespace().map(|namespace| self.team_of(namespace)) == team
    }
}
