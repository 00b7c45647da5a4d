//! Shared volumes.
//!
//! Each is its own [`VolumeOwner`], so epochs, recovery and operators' commands treat it like any other volume. It is created where its
//! first user is placed, and pins every unit that names it. `reconcile::shared_volumes` places the units that nothing pins yet. Safety does
//! not depend on that: a replica on the wrong node gets no volume, and waits.

use std::collections::BTreeSet;

use icefield_api::{OrphanReason, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_spec::{Name, Revision, ServiceName, Unit};

use super::VolumeTable;
use super::groups::{VolumeGroup, shared_by};
use crate::State;
use crate::state::event::EventBatch;

impl VolumeTable {
    /// Returns the node that a unit of the service or job `user` is pinned to by its shared volumes.
    pub(crate) fn shared_pin(&self, user: &ServiceName, unit: &Unit) -> Option<&Name> {
        shared_by(user, unit).find_map(|volume| self.pin(&volume))
    }

    /// Returns the node that has the volumes of a group; `None` if none exists yet.
    pub(crate) fn group_pin(&self, group: &VolumeGroup) -> Option<&Name> {
        self.owners_in_group(group).find_map(|owner| self.pin(owner))
    }

    /// Returns the shared volumes of a group, and then its replicas and jobs that have volumes of their own.
    pub(crate) fn owners_in_group<'a>(&'a self, group: &'a VolumeGroup) -> impl Iterator<Item = &'a VolumeOwner> {
        group.shared.iter().chain(group.users.iter().flat_map(|user| self.owners_in(user)))
    }

    pub(super) fn shared_owners(&self) -> impl Iterator<Item = &VolumeOwner> {
        // They sort last.
        self.0.keys().rev().take_while(|owner| owner.shared)
    }
}

impl State {
    /// Returns the groups of all units that run or may still start.
    pub(crate) fn volume_groups(&self) -> Vec<VolumeGroup> {
        VolumeGroup::all(self.sharing_units())
    }

    /// Returns the group of a shared volume, replica or job, if it is in one.
    pub(crate) fn volume_group(&self, owner: &VolumeOwner) -> Option<VolumeGroup> {
        let units = self.sharing_units().filter(|(user, _)| user.namespace() == owner.service.namespace());
        VolumeGroup::all(units).into_iter().find(|group| group.contains(owner))
    }

    /// Returns the units with shared volumes that are declared, placed, or part of a rollout.
    fn sharing_units(&self) -> impl Iterator<Item = (&ServiceName, &Unit)> {
        let shares = |unit: &Unit| unit.shared_volumes().next().is_some();
        let is_placed = |name: &ServiceName, revision: Revision| {
            self.placed.placement().service(name.as_str()).any(|(_, assignment)| assignment.revision == revision)
        };
        let mut units: Vec<_> =
            self.spec.iter().flat_map(|spec| spec.units()).filter(|(_, unit)| shares(unit)).collect();
        for (name, record) in &self.services {
            for (revision, planned) in record.units.iter().filter(|(_, planned)| shares(&planned.unit)) {
                if !record.is_rollback_only(revision) || is_placed(name, *revision) {
                    units.push((name, &planned.unit));
                }
            }
        }
        for (name, record) in &self.jobs {
            let running = record.open().and_then(|(revision, _)| record.units.get(&revision));
            units.extend(running.filter(|planned| shares(&planned.unit)).map(|planned| (name, &*planned.unit)));
        }
        units.into_iter()
    }

    /// Returns the owners of all local volumes that `replica` uses: itself or its job, and its shared volumes.
    pub(crate) fn volume_owners(&self, replica: &ReplicaId) -> Vec<VolumeOwner> {
        let shared =
            self.placed_or_declared_unit(replica).into_iter().flat_map(|unit| shared_by(&replica.service, unit));
        std::iter::once(self.volume_owner(replica)).chain(shared).collect()
    }

    pub(super) fn placed_or_declared_unit(&self, replica: &ReplicaId) -> Option<&Unit> {
        let declared = || super::attach::unit_in(self.spec.as_deref()?, &replica.service);
        self.placed_unit(replica).or_else(declared)
    }

    /// Returns the placed replicas that use a shared volume, on the nodes that have a copy of it.
    pub(super) fn placed_users(&self, volume: &VolumeOwner) -> Vec<ReplicaId> {
        let nodes: BTreeSet<&Name> = self.volumes.of(volume).iter().map(|record| &record.node).collect();
        let replicas =
            nodes.into_iter().flat_map(|node| self.placed.on_node(node.as_str())).map(|(replica, _)| replica);
        replicas.filter(|replica| self.volume_owners(replica).contains(volume)).cloned().collect()
    }

    /// Orphans the shared volumes that have lost their last user, and reattaches those that have one again.
    pub(super) fn attach_shared_volumes(&mut self, events: &mut EventBatch) {
        let known: Vec<VolumeOwner> = self.volumes.shared_owners().cloned().collect();
        if known.is_empty() {
            return;
        }
        let used: BTreeSet<VolumeOwner> = self.sharing_units().flat_map(|(user, unit)| shared_by(user, unit)).collect();
        for volume in known {
            let needed = if used.contains(&volume) {
                Ok(Name::new(volume.service.name()).into_iter().collect())
            } else {
                Err(OrphanReason::Undeclared)
            };
            self.attach_needed(&volume, needed, events);
        }
    }

    /// Returns the reason why an unplaced `replica` waits, if it has shared volumes that do not exist yet.
    pub(crate) fn waits_for_group(&self, replica: &ReplicaId) -> Option<String> {
        let shared = self.volume_owners(replica).into_iter().find(|owner| owner.shared)?;
        if self.pinned_to(replica).is_some() || self.services.get(&replica.service)?.is_blocked_by_dependencies() {
            return None;
        }
        Some(format!("waiting for a node for all users of {shared}"))
    }

    /// Returns the reason why `replica` cannot start, if its volumes are on different nodes.
    pub(crate) fn sharing_problem(&self, replica: &ReplicaId) -> Option<String> {
        let owners = self.volume_owners(replica);
        let mut pins = owners.iter().filter_map(|owner| Some((owner, self.volumes.pin(owner)?)));
        let (first, node) = pins.next()?;
        let (second, other) = pins.find(|(_, other)| *other != node)?;
        Some(format!(
            "the volumes of {first} are on {node}, but {second} is on {other}; `icefield volume move {first} {other}` joins them"
        ))
    }
}
