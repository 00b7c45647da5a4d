use std::fmt;

use icefield_placement::ReplicaId;
use icefield_spec::{Name, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The name of the folder with a replica's volumes, among those of its node: `db-0`, or `bank.db-0` in a namespace.
///
/// It stays the same when the service is renamed. A number sets a folder apart from another one of the same name: `db-0~41`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub struct VolumeFolder(String);

/// A text that is not the name of a folder with volumes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not the name of a folder with volumes")]
pub struct InvalidVolumeFolder(String);

impl VolumeFolder {
    /// The longest name, in bytes. The name of its lock file must fit into a folder as well.
    const LONGEST: usize = 200;

    /// Returns the folder that `replica` has as long as nothing else has it. `namespace` is that of its volumes.
    pub fn of(replica: &ReplicaId, namespace: Option<&Name>) -> Self {
        Self::in_namespace(format!("{}-{}", replica.service.name(), replica.index), namespace)
    }

    /// Returns the directory that all attempts of `job` share. `namespace` is that of its volumes.
    pub fn of_job(job: &ServiceName, namespace: Option<&Name>) -> Self {
        Self::in_namespace(format!("{}-job", job.name()), namespace)
    }

    fn in_namespace(own: String, namespace: Option<&Name>) -> Self {
        // No name contains a dot or a tilde, so different replicas never have the same folder.
        match namespace {
            Some(namespace) => Self(format!("{namespace}.{own}")),
            None => Self(own),
        }
    }

    /// Returns the folder with another number.
    #[must_use]
    pub fn numbered(&self, number: u64) -> Self {
        let name = self.0.split_once('~').map_or(self.0.as_str(), |(name, _)| name);
        Self(format!("{name}~{number}"))
    }

    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for VolumeFolder {
    type Error = InvalidVolumeFolder;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.~".contains(&byte);
        let begins_well = text.starts_with(|first: char| first.is_ascii_alphanumeric());
        // The folder of `db-0` has the lock file `db-0.lock`.
        let is_lock = text.ends_with(".lock");
        match begins_well && !is_lock && text.len() <= Self::LONGEST && text.bytes().all(is_allowed) {
            true => Ok(Self(text)),
            false => Err(InvalidVolumeFolder(text.chars().take(Self::LONGEST).collect())),
        }
    }
}

impl From<VolumeFolder> for String {
    fn from(folder: VolumeFolder) -> Self {
        folder.0
    }
}

impl fmt::Display for VolumeFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_named_after_its_first_replica() {
        let (replica, bank) = ("bank/db/3".parse().unwrap(), Name::new("bank").unwrap());
        let folder = VolumeFolder::of(&replica, Some(&bank));
        assert_eq!((folder.as_str(), VolumeFolder::of(&replica, None).as_str()), ("bank.db-3", "db-3"));
        assert_eq!(folder.numbered(7).numbered(41).as_str(), "bank.db-3~41");
        for good in [folder.clone(), folder.numbered(u64::MAX)] {
            assert_eq!(VolumeFolder::try_from(good.to_string()), Ok(good));
        }
    }

    #[test]
    fn no_folder_leads_elsewhere() {
        for bad in ["", ".", "..", ".removed", "a/b", "../x", "db-0.lock", "A-0", "~1", "db 0", &"x".repeat(201)] {
            assert!(VolumeFolder::try_from(bad.to_owned()).is_err(), "{bad:?}");
        }
    }
}
