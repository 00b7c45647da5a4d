//! Rejects specs under which a replica would start without the data that it has had.

use std::collections::BTreeSet;

use icefield_api::{OrphanReason, VolumeOwner};
use icefield_spec::{BindUpload, Name, Service, ServiceName, Spec, Unit};
use serde::{Deserialize, Serialize};

use super::attach::{Takeover, declared_unit, unit_in};
use super::groups::{VolumeGroup, shared_by};
use super::{StoreError, VolumeTable};
use crate::State;

/// The maximum number of orphaned volumes per team. Records are never pruned, and each service rename adds some.
const MAX_ORPHANS: usize = 10_000;

/// The reason why a spec does not fit the volumes that exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeSpecError {
    /// A service or job no longer declares a volume with data.
    #[error(
        "{owner} has data in the volume {key:?} on {node}, and would start without it; keep that key in its `volumes`, or detach \
         the volume first: `icefield volume detach {} {key}`",
        .owner.service
    )]
    Dropped {
        /// The replica or job that owns the volume.
        owner: VolumeOwner,
        /// The volume's key.
        key: Name,
        /// The node with the data.
        node: Name,
    },
    /// A service or job no longer declares a shared volume with data.
    #[error(
        "{user} has data in {volume} on {node}, and would start without it; keep that volume, or detach it first: \
         `icefield volume detach {user} {key}`"
    )]
    SharedDropped {
        /// The service or job.
        user: ServiceName,
        /// The volume's key in its `volumes`.
        key: Name,
        /// The shared volume.
        volume: VolumeOwner,
        /// The node with the data.
        node: Name,
    },
    /// Services or jobs would share volumes, but have data on different nodes.
    #[error(
        "services that share volumes must run on one node, but {first} has data on {node}, and {second} on {other}; first run \
         `icefield volume move {second} {node}`"
    )]
    Apart {
        /// The owner of some of the volumes.
        first: VolumeOwner,
        /// The node of `first`.
        node: Name,
        /// The owner of others.
        second: VolumeOwner,
        /// The node of `second`.
        other: Name,
    },
    /// A service claims a named volume of another one that stays declared.
    #[error(
        "{service} claims the volume {name:?}, which is in use by {owner}; apply a file without {owner} first, so that {service} \
         can adopt it"
    )]
    InUse {
        /// The service that claims the named volume.
        service: ServiceName,
        /// The volume's name.
        name: Name,
        /// The service that currently owns the volume.
        owner: ServiceName,
    },
    /// A replica claims a named volume, and has other data.
    #[error(
        "{owner} claims the volume {name:?} of {former}, but has volumes of its own; release them with `icefield volume release \
         {owner}`"
    )]
    HasOwn {
        /// The replica that claims the named volume.
        owner: VolumeOwner,
        /// The volume's name.
        name: Name,
        /// The replica that currently owns the volume.
        former: VolumeOwner,
    },
    /// A service claims a named volume under another key.
    #[error(
        "the volume {name:?} has the key {key:?}, and {service} declares another; write volumes = {{\"{key}\": …}}"
    )]
    OtherKey {
        /// The service that claims the named volume.
        service: ServiceName,
        /// The volume's name.
        name: Name,
        /// The volume's existing key in `volumes`.
        key: Name,
    },
    /// A service or job with volumes is added to a namespace with too many orphaned ones.
    #[error("the team of {service} has {MAX_ORPHANS} orphaned volumes; delete some with `icefield volume remove`")]
    TooManyOrphans {
        /// The new service or job.
        service: ServiceName,
    },
    /// A store cannot run as declared on its data.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl State {
    /// Checks that every replica and job in `spec` keeps its data. A rollback returns to the volumes of the earlier release, so it
    /// may drop the keys that were added since.
    ///
    /// # Errors
    /// One would not; the error names the command that allows it.
    pub fn check_volumes(&self, spec: &Spec, is_rollback: bool) -> Result<(), VolumeSpecError> {
        let Some(before) = self.spec.as_deref() else { return Ok(()) };
        let mut volumes = self.volumes.clone();
        for takeover in self.volumes.takeovers(spec) {
            self.check_takeover(before, spec, &takeover)?;
            volumes.transfer(&takeover);
        }
        volumes.check_stores(before, spec)?;
        for (name, service) in spec.services.iter().filter(|(_, service)| service.unit.store.is_some()) {
            // After a rollback, a change of the count alone applies to the good revision.
            let is_same = |former: &Service| Service { replicas: service.replicas, ..former.clone() } == *service;
            let record = self.services.get(name).filter(|_| before.services.get(name).is_some_and(is_same));
            if let Some(store) = record.and_then(|record| record.target_unit()?.store.as_ref()) {
                volumes.check_former_store(name, store, service.replicas)?;
            }
        }
        if is_rollback {
            return Ok(());
        }
        for (owner, record) in volumes.iter().filter(|(_, record)| record.is_current() && !record.is_new()) {
            let Some(unit) = declared_unit(spec, owner) else { continue };
            if record.detachable || unit.own_volumes().any(|key| *key == record.key) {
                continue;
            }
            let is_unchanged = declared_unit(before, owner) == Some(unit);
            // The file follows a rollout that has rolled back already.
            let is_target = declared_unit(before, owner).is_some()
                && self.services.get(&owner.service).is_some_and(|service| service.target == unit.revision());
            if !is_unchanged && !is_target {
                let key = record.key.clone();
                return Err(VolumeSpecError::Dropped { owner: owner.clone(), key, node: record.node.clone() });
            }
        }
        self.check_dropped_shared(before, spec)?;
        check_groups(&volumes, before, spec)?;
        self.check_orphans(before, spec)
    }

    /// Rejects a release in which a key no longer means its shared volume, or the last user drops one. Both are probably typos.
    fn check_dropped_shared(&self, before: &Spec, spec: &Spec) -> Result<(), VolumeSpecError> {
        let used: BTreeSet<VolumeOwner> = spec.units().flat_map(|(user, unit)| shared_by(user, unit)).collect();
        for (user, old) in before.units() {
            let Some(new) = unit_in(spec, user) else { continue };
            for (key, name) in old.volumes.iter().filter_map(|(key, volume)| Some((key, volume.shared.as_ref()?))) {
                let volume = VolumeOwner::shared(user, name);
                let is_kept = match new.volumes.get(key) {
                    Some(declared) => declared.shared.as_ref() == Some(name),
                    // Most binds are configuration, which comes and goes. The volume returns with its path.
                    None => used.contains(&volume) || key.as_str().starts_with(BindUpload::VOLUME_PREFIX),
                };
                // The file may follow a rollout that has rolled back already.
                if is_kept || self.services.get(user).is_some_and(|service| service.target == new.revision()) {
                    continue;
                }
                if let Some(record) =
                    self.volumes.attached(&volume).find(|record| !record.is_new() && !record.detachable)
                {
                    let node = record.node.clone();
                    return Err(VolumeSpecError::SharedDropped { user: user.clone(), key: key.clone(), volume, node });
                }
            }
        }
        Ok(())
    }

    fn check_takeover(&self, before: &Spec, spec: &Spec, takeover: &Takeover) -> Result<(), VolumeSpecError> {
        let Takeover { from, to, named } = takeover;
        let Some(claim) = spec.services.get(&to.service).and_then(|service| service.named_volume.as_ref()) else {
            return Ok(());
        };
        let name = claim.name.clone();
        if before.services.contains_key(&from.service) && spec.services.contains_key(&from.service) {
            return Err(VolumeSpecError::InUse { service: to.service.clone(), name, owner: from.service.clone() });
        }
        if claim.volume != named.key {
            return Err(VolumeSpecError::OtherKey { service: to.service.clone(), name, key: named.key.clone() });
        }
        if self.volumes.of(to).iter().any(|record| record.is_current()) {
            return Err(VolumeSpecError::HasOwn { owner: to.clone(), name, former: from.clone() });
        }
        Ok(())
    }

    fn check_orphans(&self, before: &Spec, spec: &Spec) -> Result<(), VolumeSpecError> {
        let services = spec.services.iter().map(|(name, service)| (name, &service.unit));
        let jobs = spec.jobs.iter().map(|(name, job)| (name, &job.unit));
        let mut checked_teams = BTreeSet::new();
        for (name, unit) in services.chain(jobs) {
            let adds_shared = |old: &Unit| !old.shared_volumes().eq(unit.shared_volumes());
            if !unit.is_pinned() || !unit_in(before, name).is_none_or(adds_shared) {
                continue;
            }
            let team = name.namespace().map(|namespace| spec.team_of(namespace));
            if !checked_teams.insert(team) {
                continue;
            }
            // A node can report unrecorded volumes in any namespace.
            let orphans = self.volumes.iter().filter(|(owner, record)| {
                !record.is_attached() && !record.is_unrecorded() && self.is_of_team(&owner.service, team)
            });
            if orphans.count() >= MAX_ORPHANS {
                return Err(VolumeSpecError::TooManyOrphans { service: name.clone() });
            }
        }
        Ok(())
    }
}

/// Rejects a change to a group whose data is on several nodes.
fn check_groups(volumes: &VolumeTable, before: &Spec, spec: &Spec) -> Result<(), VolumeSpecError> {
    for group in VolumeGroup::all(spec.units()) {
        // A group that an operator has split must not block the releases of others.
        if group.users.iter().all(|user| unit_in(before, user) == unit_in(spec, user)) {
            continue;
        }
        let mut homes = volumes.owners_in_group(&group).filter_map(|owner| {
            let mut current = volumes.of(owner).iter().filter(|record| record.is_current());
            let record = current.find(|record| record.orphan_reason() != Some(OrphanReason::ScaledDown))?;
            Some((owner.clone(), record.node.clone()))
        });
        if let Some((first, node)) = homes.next()
            && let Some((second, other)) = homes.find(|(_, other)| *other != node)
        {
            return Err(VolumeSpecError::Apart { first, node, second, other });
        }
    }
    Ok(())
}
