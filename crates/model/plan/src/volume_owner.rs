use std::fmt;
use std::str::FromStr;

use icefield_spec::{Name, ReplicaIndex, ServiceName, Unit};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ReplicaId;

const SHARED_PREFIX: &str = "shared:";

/// The owner of volumes: a replica (`db/0`), or a job (`migrate`), whose runs share them. A shared volume is its own owner
/// (`shared:media`), so it outlives each of its users.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct VolumeOwner {
    /// True for a shared volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// The name of the service, the job or the shared volume, with its namespace.
    pub service: ServiceName,
    /// The index of the replica; `None` for a job or a shared volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<ReplicaIndex>,
}

/// An error from parsing a [`VolumeOwner`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid volume owner: expected a replica like db/0, a job like migrate, or a shared volume like shared:media")]
pub struct InvalidVolumeOwner;

impl VolumeOwner {
    /// Returns the owner of the unshared volumes that `replica` uses: itself, or its job if it is an attempt of one.
    pub fn of(replica: &ReplicaId, is_job: bool) -> Self {
        Self { shared: false, service: replica.service.clone(), index: (!is_job).then_some(replica.index) }
    }

    /// Returns the shared volume that the service or job `user` calls `name`.
    pub fn shared(user: &ServiceName, name: &Name) -> Self {
        let namespace = user.namespace().and_then(|namespace| Name::new(namespace).ok());
        Self { shared: true, service: ServiceName::new(namespace.as_ref(), name), index: None }
    }

    /// Returns the owner and key under which the volume `key` of this replica or job is recorded when it runs `unit`.
    pub fn resolve(&self, unit: &Unit, key: &Name) -> (Self, Name) {
        match unit.volumes.get(key).and_then(|volume| volume.shared.as_ref()) {
            Some(name) => (Self::shared(&self.service, name), name.clone()),
            None => (self.clone(), key.clone()),
        }
    }

    /// Returns true if both can mean the same volumes. A service's name without an index stands for all its replicas.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.shared == other.shared
            && self.service == other.service
            && (self.index.is_none() || other.index.is_none() || self.index == other.index)
    }

    /// Returns the replica; `None` for a job or a shared volume.
    pub fn replica(&self) -> Option<ReplicaId> {
        if self.shared {
            return None;
        }
        self.index.map(|index| ReplicaId::new(self.service.clone(), index))
    }
}

impl fmt::Display for VolumeOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.shared {
            f.write_str(SHARED_PREFIX)?;
        }
        match self.index {
            Some(index) => write!(f, "{}/{index}", self.service),
            None => write!(f, "{}", self.service),
        }
    }
}

impl FromStr for VolumeOwner {
    type Err = InvalidVolumeOwner;

    fn from_str(text: &str) -> Result<Self, InvalidVolumeOwner> {
        if let Some(name) = text.strip_prefix(SHARED_PREFIX) {
            return Ok(Self { shared: true, service: name.parse().map_err(|_| InvalidVolumeOwner)?, index: None });
        }
        // A last part that is a number is the index of a replica.
        let replica = text.rsplit_once('/').and_then(|(service, index)| Some((service, index.parse().ok()?)));
        let (service, index) = replica.map_or((text, None), |(service, index)| (service, Some(index)));
        Ok(Self { shared: false, service: service.parse().map_err(|_| InvalidVolumeOwner)?, index })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_written_like_replicas_and_jobs() {
        for text in ["db/0", "db/17", "migrate", "shop/db/0", "shop/migrate", "shared:media", "shared:shop/7"] {
            assert_eq!(text.parse::<VolumeOwner>().unwrap().to_string(), text);
        }
        for text in ["", "db/", "/0", "db/-1", "shop/db/x"] {
            assert!(text.parse::<VolumeOwner>().is_err(), "{text}");
        }
    }
}
