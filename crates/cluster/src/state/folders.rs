//! The folders of replicas' volumes on their nodes.
//!
//! A folder is named after the first replica that had it, and keeps this name when its data passes to another service.
//! So another service of the former name needs a folder with another name.

use icefield_api::{StateVersion, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_plan::VolumeFolder;
use icefield_spec::{Name, NamedVolume, ServiceName, Spec};

use super::State;

impl State {
    /// Returns the folder with the volumes of `replica` if it is not named after the replica.
    pub(crate) fn special_folder(&self, replica: &ReplicaId) -> Option<&VolumeFolder> {
        self.services.get(&replica.service)?.folders.get(&replica.index)
    }

    /// Returns the folder with the volumes of `replica`.
    pub(crate) fn folder_of(&self, replica: &ReplicaId) -> VolumeFolder {
        let special = self.special_folder(replica).cloned();
        special.unwrap_or_else(|| VolumeFolder::of(replica, self.volumes_of(replica)))
    }

    /// Returns a folder for the first volumes of `replica` on `node`, if it cannot be the one that is named after the
    /// replica. Volumes that the replica has left there are used again.
    pub(super) fn free_folder(
        &self,
        version: StateVersion,
        replica: &ReplicaId,
        node: &Name,
        namespace: Option<&Name>,
    ) -> Option<VolumeFolder> {
        let owner = VolumeOwner { service: replica.service.clone(), index: Some(replica.index) };
        if let Some(left) = self.left.find(&owner, node, namespace) {
            return left.folder.clone();
        }
        let own = VolumeFolder::of(replica, namespace);
        let is_used = self.services.values().any(|record| record.folders.values().any(|folder| *folder == own));
        let is_taken = is_used || self.left.iter().any(|(_, left)| left.folder.as_ref() == Some(&own));
        is_taken.then(|| own.numbered(version.get()))
    }

    /// Checks that the services in `spec` can have the data that they name, and folders of their own.
    ///
    /// # Errors
    /// Another declared service has the data, the data is another volume than before, or replicas that still end use the
    /// folder of a new service.
    pub fn check_named_volumes(&self, spec: &Spec) -> Result<(), NamedVolumeProblem> {
        let Some(before) = self.spec.as_deref() else { return Ok(()) };
        for (name, service) in &spec.services {
            let is_new = !before.services.contains_key(name) && service.unit.is_tied();
            if is_new && self.has_passed_on(name) {
                return Err(NamedVolumeProblem::StillEnding { service: name.to_string() });
            }
            if let Some(claimed) = &service.named_volume {
                self.check_claim(before, spec, name, claimed)?;
            }
        }
        Ok(())
    }

    /// Returns true if a placed replica of `service` uses volumes that belong to another service now.
    fn has_passed_on(&self, service: &ServiceName) -> bool {
        let mut placed = self.placed.placement().service(service.as_str());
        placed.any(|(index, _)| {
            let folder = self.folder_of(&ReplicaId::new(service.clone(), index));
            self.services.values().any(|record| record.folders.values().any(|other| *other == folder))
        })
    }

    fn check_claim(
        &self,
        before: &Spec,
        spec: &Spec,
        service: &ServiceName,
        claimed: &NamedVolume,
    ) -> Result<(), NamedVolumeProblem> {
        let namespace = spec.services.get(service).and_then(|service| service.namespace.as_ref());
        let is_it = |named: &&NamedVolume| named.name == claimed.name;
        let of_namespace = before.services.iter().filter(|(_, other)| other.namespace.as_ref() == namespace);
        let mut owners = of_namespace.filter_map(|(owner, other)| Some((owner, other.named_volume.as_ref()?)));
        let owner = owners.find(|(_, named)| is_it(named));
        let data = claimed.name.clone();
        if let Some((owner, _)) = owner.filter(|(owner, _)| *owner != service && spec.services.contains_key(*owner)) {
            let service = service.to_string();
            let owner = owner.to_string();
            return Err(NamedVolumeProblem::InUse { service, data, owner });
        }
        let left = self.left.iter().map(|(_, left)| left);
        let left = left.filter(|left| !left.is_given_up() && left.namespace.as_ref() == namespace);
        let left = left.filter_map(|left| left.named.as_ref()).filter(is_it);
        match left.chain(owner.map(|(_, named)| named)).find(|named| named.volume != claimed.volume) {
            Some(other) => Err(NamedVolumeProblem::OtherVolume {
                service: service.to_string(),
                data,
                volume: other.volume.clone(),
                claimed: claimed.volume.clone(),
            }),
            None => Ok(()),
        }
    }
}

/// A reason why a service cannot have the data that it names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NamedVolumeProblem {
    /// Another service has the data and stays declared.
    #[error(
        "{service} claims the data {data:?}, which {owner} has; apply a file without {owner} first, so that {service} takes it over"
    )]
    InUse {
        /// The service that claims it.
        service: String,
        /// The name of the data.
        data: Name,
        /// The service that has it.
        owner: String,
    },
    /// The data is another volume of the service than before, so the service would not find it.
    #[error(
        "the data {data:?} is the volume {volume:?}, and {service} calls it {claimed:?}; write volumes = {{\"{volume}\": …}}"
    )]
    OtherVolume {
        /// The service that claims it.
        service: String,
        /// The name of the data.
        data: Name,
        /// The name of the volume so far.
        volume: Name,
        /// The name of the volume in the file.
        claimed: Name,
    },
    /// Replicas of a service that is gone still end, and their data has passed to another service.
    #[error(
        "replicas of the former {service} are still ending, and its data now belongs to another service; apply again when they are gone"
    )]
    StillEnding {
        /// The name of both services.
        service: String,
    },
}
