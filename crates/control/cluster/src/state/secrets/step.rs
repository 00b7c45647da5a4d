use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::StateVersion;
use icefield_pki::Fingerprint;
use icefield_secrets::{CaRecord, KeyId, PublicKey, Sealed};
use icefield_spec::{Name, SecretVersion, Timestamp, is_reserved_secret};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::{Grant, KeyRecord, SecretId, Secrets, Version};
use crate::state::event::{EventBatch, EventDetails, SecretEvent};
use crate::state::{Effect, NotFound, Rejection, SecretRejection, State};

/// A change of the secrets. Sealed values were sealed by the server that proposed the change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum SecretStep {
    /// Creates or updates a secret.
    Set {
        /// The name and namespace of the secret.
        id: SecretId,
        /// The value. The step is rejected if it is not sealed with the current cluster key.
        sealed: Sealed,
        /// The team that the namespace is an environment of; `None` if it is a team of its own.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        team: Option<Name>,
        /// The user who sets it.
        by: String,
    },
    /// Creates or updates several secrets of a namespace, with one rollout of each service that uses any.
    Import {
        /// The values, sealed with the current cluster key.
        values: BTreeMap<SecretId, Sealed>,
        /// The team that the namespace is an environment of; `None` if it is a team of its own.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        team: Option<Name>,
        /// The user who sets them.
        by: String,
    },
    /// Creates secrets with random values, except those that exist. The leader has checked the user's access.
    Generate {
        /// The values, sealed with the current cluster key.
        values: BTreeMap<SecretId, Sealed>,
        /// The team that the namespace is an environment of; `None` if it is a team of its own.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        team: Option<Name>,
        /// The user whose spec asks for them.
        by: String,
    },
    /// Removes a secret.
    Remove {
        /// The name and namespace of the secret.
        id: SecretId,
        /// True to remove it even if services or jobs require it.
        force: bool,
    },
    /// Records a server's public key.
    Public {
        /// The name of the server that the key is for.
        server: String,
        /// The server's public key.
        public: PublicKey,
    },
    /// Grants a server the cluster key.
    Grant {
        /// The name of the server that the key is for.
        server: String,
        /// The id of the key. The step is rejected if the cluster has another key by now.
        key: KeyId,
        /// The key, sealed for the server.
        grant: Grant,
    },
    /// Sets the cluster key: the first one, or another one because a server that had the old one was removed.
    Key {
        /// The id of the old key. The step is rejected if the cluster has another key by now.
        before: Option<KeyId>,
        /// The number of the newest version that is sealed again. The step is rejected if there is a newer one.
        last: SecretVersion,
        /// The new key.
        record: KeyRecord,
        /// All versions of all secrets, by number, with their data keys sealed with the new key. Versions that are not
        /// listed are dropped.
        #[serde(deserialize_with = "by_number")]
        sealed: BTreeMap<SecretVersion, Sealed>,
        /// The private keys of the CAs, sealed with the new key, by the fingerprints of their
        /// certificates.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        authorities: BTreeMap<Fingerprint, Sealed>,
    },
}

/// Reads a map with numeric keys. JSON has them as strings, and serde does not convert them within an internally tagged
/// enum.
fn by_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<SecretVersion, Sealed>, D::Error> {
    let texts = BTreeMap::<String, Sealed>::deserialize(deserializer)?;
    let number = |(text, sealed): (String, Sealed)| Ok((text.parse().map_err(D::Error::custom)?, sealed));
    texts.into_iter().map(number).collect()
}

impl State {
    /// Changes the secrets.
    pub(in crate::state) fn secret_step(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        step: SecretStep,
    ) -> Result<Effect, Rejection> {
        match step {
            SecretStep::Set { id, sealed, by, .. } => self.set_secrets(version, at, [(id, sealed)].into(), &by),
            SecretStep::Import { values, by, .. } => self.set_secrets(version, at, values, &by),
            SecretStep::Generate { values, by, .. } => self.add_generated_secrets(at, values, &by),
            SecretStep::Remove { id, force } => self.remove_secret(version, at, &id, force),
            SecretStep::Public { server, public } => {
                if self.secrets.servers.get(&server) == Some(&public) {
                    return Ok(Effect::Nothing);
                }
                Arc::make_mut(&mut self.secrets).servers.insert(server, public);
                Ok(Effect::Noted)
            }
            SecretStep::Grant { server, key, grant } => {
                let secrets = Arc::make_mut(&mut self.secrets);
                let Some(record) = secrets.key.as_mut().filter(|record| record.id == key) else {
                    return Err(SecretRejection::KeyReplaced.into());
                };
                record.granted.insert(server.clone(), grant);
                self.log(at, EventDetails::Secret(SecretEvent::Granted { server }));
                Ok(Effect::Noted)
            }
            SecretStep::Key { before, last, record, sealed, authorities } => {
                let authorities = self.resealed(&record, authorities)?;
                let generation = self.key_generation();
                let effect = self.change_key(at, before.as_ref(), last, record, sealed)?;
                if let Some(authorities) = authorities {
                    Arc::make_mut(&mut self.trust).authorities = authorities;
                }
                if self.key_generation() > generation {
                    self.follow_recovery_key(at);
                }
                Ok(effect)
            }
        }
    }

    fn set_secrets(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        values: BTreeMap<SecretId, Sealed>,
        by: &str,
    ) -> Result<Effect, Rejection> {
        if self.secrets.key.as_ref().is_none_or(|key| values.values().any(|sealed| sealed.key != key.id)) {
            return Err(SecretRejection::KeyReplaced.into());
        }
        // Tenants that fill the store must not keep the servers from storing certificates.
        let is_reserved = |id: &SecretId| id.namespace.is_none() && is_reserved_secret(&id.name);
        let new = values.keys().filter(|id| !is_reserved(id) && !self.secrets.records.contains_key(id)).count();
        if new > 0 && self.secrets.records.len() + new > Secrets::MAX {
            return Err(SecretRejection::TooMany { limit: Secrets::MAX as u64 }.into());
        }
        let effect = self.effect_on_gateways(values.keys());
        let mut events = EventBatch::new(at);
        for (id, sealed) in values {
            let number = Arc::make_mut(&mut self.secrets).add(id.clone(), Version { sealed, set: at, by: by.into() });
            let (now, later) = self.consumers_of(&id);
            events.add(EventDetails::Secret(SecretEvent::Set {
                id,
                version: number,
                now: now.into(),
                later: later.into(),
            }));
        }
        self.log_all(events);
        Ok(self.roll_out_secrets(version, at, effect))
    }

    /// Gives the services the secrets as they are now. Returns `otherwise` if that changes none of them.
    fn roll_out_secrets(&mut self, version: StateVersion, at: Timestamp, otherwise: Effect) -> Effect {
        self.refresh_live_secrets();
        let Some(spec) = self.spec_with_newest() else {
            self.forget_versions();
            return otherwise;
        };
        let before = self.spec.clone();
        let events = self.adopt(version, at, spec);
        self.refresh_node_configs(&self.nodes_with_changed_sinks(before.as_deref()));
        self.log_all(events);
        Effect::Basis
    }

    fn remove_secret(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        id: &SecretId,
        force: bool,
    ) -> Result<Effect, Rejection> {
        if !self.secrets.records.contains_key(id) {
            return Err(NotFound::Secret(id.clone()).into());
        }
        let mut users = self.users_of(id);
        let units = self.spec.iter().flat_map(|spec| spec.units());
        let optional =
            units.filter(|(_, unit)| unit.accepts_secret(&id.name) && !unit.secret_names().contains(&id.name));
        let optional: BTreeSet<_> = optional.map(|(name, _)| name).collect();
        users.retain(|user| !optional.contains(user));
        if !users.is_empty() && !force {
            return Err(SecretRejection::InUse { id: id.clone(), users: users.into() }.into());
        }
        if self.is_backup_secret(id) && !force {
            return Err(SecretRejection::UsedByBackups(id.clone()).into());
        }
        Arc::make_mut(&mut self.secrets).records.remove(id);
        self.log(at, EventDetails::Secret(SecretEvent::Removed { id: id.clone() }));
        Ok(self.roll_out_secrets(version, at, self.effect_on_gateways([id])))
    }

    fn effect_on_gateways<'a>(&self, ids: impl IntoIterator<Item = &'a SecretId>) -> Effect {
        if ids.into_iter().all(|id| self.gateways_with(id).is_empty()) { Effect::Noted } else { Effect::Basis }
    }

    /// Returns the CAs with these sealed private keys. Returns `None` if they stay as they are, because there
    /// are none, or because no server is left that could open their keys.
    fn resealed(
        &self,
        next: &KeyRecord,
        mut sealed: BTreeMap<Fingerprint, Sealed>,
    ) -> Result<Option<Vec<CaRecord>>, SecretRejection> {
        let is_lost = !self.secrets.key.iter().any(|key| key.granted.keys().any(|one| next.granted.contains_key(one)));
        if sealed.is_empty() && (is_lost || self.trust.is_empty()) {
            return Ok(None);
        }
        let reseal_ca = |record: &CaRecord| {
            let sealed = sealed.remove(&record.fingerprint())?;
            Some(CaRecord { key: sealed, ..record.clone() })
        };
        let all: Option<Vec<CaRecord>> = self.trust.authorities.iter().map(reseal_ca).collect();
        all.map(Some).ok_or(SecretRejection::Changed)
    }

    fn change_key(
        &mut self,
        at: Timestamp,
        before: Option<&KeyId>,
        last: SecretVersion,
        record: KeyRecord,
        mut sealed: BTreeMap<SecretVersion, Sealed>,
    ) -> Result<Effect, SecretRejection> {
        if self.secrets.key.as_ref().map(|key| &key.id) != before || self.secrets.last != last {
            return Err(SecretRejection::Changed);
        }
        let secrets = Arc::make_mut(&mut self.secrets);
        for record in secrets.records.values_mut() {
            record.versions.retain(|number, version| match sealed.remove(number) {
                Some(sealed) => {
                    version.sealed = sealed;
                    true
                }
                None => false,
            });
        }
        secrets.records.retain(|_, record| !record.versions.is_empty());
        let servers = record.granted.iter().map(|(server, grant)| (server.clone(), grant.public.clone()));
        secrets.servers = servers.collect();
        secrets.key = Some(record);
        self.refresh_live_secrets();
        let event = if before.is_none() { SecretEvent::KeyCreated } else { SecretEvent::KeyReplaced };
        self.log(at, EventDetails::Secret(event));
        Ok(Effect::Noted)
    }
}
