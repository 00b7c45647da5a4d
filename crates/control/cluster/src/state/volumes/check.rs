//! Rejects specs under which a replica would start without the data that it has had.

use icefield_api::VolumeOwner;
use icefield_spec::{Name, ServiceName, Spec};
use serde::{Deserialize, Serialize};

use super::attach::{Takeover, declared_unit};
use crate::State;

/// The maximum number of orphaned volumes per namespace. Records are never pruned, and each service rename adds some.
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
    #[error("the namespace of {service} has {MAX_ORPHANS} orphaned volumes; delete some with `icefield volume remove`")]
    TooManyOrphans {
        /// The new service or job.
        service: ServiceName,
    },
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
        if is_rollback {
            return Ok(());
        }
        for (owner, record) in volumes.iter().filter(|(_, record)| record.is_current() && !record.is_new()) {
            let Some(unit) = declared_unit(spec, owner) else { continue };
            if record.detachable || unit.local_volumes().any(|key| *key == record.key) {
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
        self.check_orphans(before, spec)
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
        for (name, unit) in services.chain(jobs) {
            if !unit.is_pinned() || before.services.contains_key(name) || before.jobs.contains_key(name) {
                continue;
            }
            // A node can report unrecorded volumes in any namespace.
            let orphans = self.volumes.iter().filter(|(owner, record)| {
                owner.service.namespace() == name.namespace() && !record.is_attached() && !record.is_unrecorded()
            });
            if orphans.count() >= MAX_ORPHANS {
                return Err(VolumeSpecError::TooManyOrphans { service: name.clone() });
            }
        }
        Ok(())
    }
}
