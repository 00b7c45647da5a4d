//! The cluster's encrypted secrets; see [`icefield_secrets`]. A log or snapshot alone is not enough to decrypt them.

mod generated;
mod id;
mod resolve;
mod step;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use icefield_secrets::{KeyId, PublicKey, RecoveryEnvelope, Sealed, SealedClusterKey};
use icefield_spec::{Name, SecretName, SecretVersion, Timestamp};
use serde::{Deserialize, Serialize};

pub use self::id::SecretId;
pub use self::resolve::MissingSecret;
pub use self::step::SecretStep;

/// All secrets, and the servers that can decrypt them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Secrets {
    /// The number of the newest version of any secret. Each number is used once.
    pub last: SecretVersion,
    /// The secrets.
    pub records: BTreeMap<SecretId, SecretRecord>,
    /// The cluster key, sealed for each server; `None` before the first secret.
    pub key: Option<KeyRecord>,
    /// The public keys of the servers.
    pub servers: BTreeMap<String, PublicKey>,
}

/// The cluster key in use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRecord {
    /// The ID of the secrets encryption key.
    pub id: KeyId,
    /// The sealed key of each server.
    pub granted: BTreeMap<String, Grant>,
    /// The link between this key and the recovery key.
    pub recovery: RecoveryEnvelope,
}

/// The cluster key for one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The server's public key that it is sealed with.
    pub public: PublicKey,
    /// The sealed key.
    pub sealed: SealedClusterKey,
}

/// One secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRecord {
    /// The newest version, and earlier ones that replicas still have or may roll back to.
    pub versions: BTreeMap<SecretVersion, Version>,
    /// The versions that are kept only for an undo.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub retired: BTreeSet<SecretVersion>,
}

/// One value of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The encrypted value.
    pub sealed: Sealed,
    /// The time when it was set.
    pub set: Timestamp,
    /// The user who set it.
    pub by: String,
}

impl Secrets {
    /// The maximum number of secrets.
    const MAX: usize = 10_000;

    /// Adds the next version, and returns its number.
    fn add(&mut self, id: SecretId, version: Version) -> SecretVersion {
        self.last = self.last.next();
        let record = self.records.entry(id).or_default();
        record.versions.insert(self.last, version);
        self.last
    }

    /// Returns true if there never was a secret or a key.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the newest version of a secret, with its number.
    pub fn newest(&self, id: &SecretId) -> Option<(SecretVersion, &Version)> {
        let (number, version) = self.records.get(id)?.versions.last_key_value()?;
        Some((*number, version))
    }

    /// Returns the secrets without a namespace whose names begin with `prefix`.
    pub fn with_prefix(&self, prefix: &str) -> Vec<&SecretId> {
        let global = self.records.keys().take_while(|id| id.namespace.is_none());
        global.filter(|id| id.name.as_str().starts_with(prefix)).collect()
    }

    /// Returns the version with this number, and its secret.
    pub fn version(&self, number: SecretVersion) -> Option<(&SecretId, &Version)> {
        self.records.iter().find_map(|(id, record)| Some((id, record.versions.get(&number)?)))
    }

    /// Returns true if `server` has the cluster key, or if there is none yet.
    pub fn grants(&self, server: &str) -> bool {
        self.key.as_ref().is_none_or(|key| key.granted.contains_key(server))
    }

    /// Grants the cluster key to one server only.
    pub fn grant_key_exclusively(&mut self, server: &str, public: PublicKey, sealed: SealedClusterKey) {
        self.servers = BTreeMap::from([(server.to_owned(), public.clone())]);
        if let Some(key) = &mut self.key {
            key.granted = BTreeMap::from([(server.to_owned(), Grant { public, sealed })]);
        }
    }

    /// Drops all secrets together with their key, which is lost. Version numbers continue.
    pub(crate) fn drop_all(&mut self) {
        *self = Self { last: self.last, ..Self::default() };
    }
}

/// Returns the command that sets the secret `name` of `namespace`, which may be an environment of `team`.
pub(crate) fn set_command_hint(name: &SecretName, namespace: Option<&Name>, team: Option<&Name>) -> String {
    match (namespace, team) {
        (Some(namespace), Some(team)) => format!("`icefield secret set {name} --namespace {namespace} --team {team}`"),
        (Some(namespace), None) => format!("`icefield secret set {name} --namespace {namespace}`"),
        (None, _) => format!("`icefield secret set {name}`"),
    }
}

#[cfg(test)]
mod tests;
