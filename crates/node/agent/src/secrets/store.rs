use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{NodeSecrets, SecretValue};
use icefield_plan::{NodeConfig, PlannedGateway, SecretVersions};
use icefield_spec::{LogSink, SecretName, SecretVersion, Unit};

/// The values of several versions of each secret.
pub(crate) type LiveSecrets = BTreeMap<SecretName, BTreeMap<SecretVersion, SecretValue>>;

/// The secrets that this node's config names. They are in memory only: the next agent requests them again.
#[derive(Debug, Default)]
pub(crate) struct SecretStore {
    values: BTreeMap<SecretVersion, SecretValue>,
}

impl SecretStore {
    /// Forgets the secrets that `node_config` does not name. Returns the versions that are missing.
    pub(crate) fn retain_planned(&mut self, node_config: &NodeConfig) -> BTreeSet<SecretVersion> {
        let named = node_config.secrets();
        self.values.retain(|number, _| named.contains(number));
        named.into_iter().filter(|number| !self.values.contains_key(number)).collect()
    }

    /// Returns a secret; `None` if it has not arrived yet, or is not text.
    pub(crate) fn text(&self, version: SecretVersion) -> Option<&str> {
        self.values.get(&version)?.text()
    }

    /// Adds the secrets that a server has sent.
    pub(crate) fn add(&mut self, received: NodeSecrets) {
        self.values.extend(received.values);
    }

    /// Returns the secrets of a unit by name.
    ///
    /// # Errors
    /// One of them has not arrived yet.
    pub(crate) fn values_for(&self, unit: &Unit) -> Result<BTreeMap<SecretName, SecretValue>, MissingSecret> {
        self.values_of(unit.pinned_secrets().into_iter().chain(unit.secrets.keys().cloned()).collect(), &unit.secrets)
    }

    /// Returns the values of the `versions` of a unit's live secrets.
    ///
    /// # Errors
    /// One of them has not arrived yet, or the secret was removed.
    pub(crate) fn live_values(&self, unit: &Unit, versions: &SecretVersions) -> Result<LiveSecrets, MissingSecret> {
        let value = |number: &SecretVersion| Some((*number, self.values.get(number)?.clone()));
        let values = |name: &SecretName| {
            let values = versions.get(name).and_then(|numbers| numbers.iter().map(value).collect());
            Ok((name.clone(), values.ok_or_else(|| MissingSecret(name.clone()))?))
        };
        unit.live_secrets().map(values).collect()
    }

    /// Returns the secrets of a log sink by name.
    ///
    /// # Errors
    /// One of them has not arrived yet.
    pub(crate) fn values_for_sink(&self, sink: &LogSink) -> Result<BTreeMap<SecretName, SecretValue>, MissingSecret> {
        self.values_of(sink.secret_names(), &sink.secrets)
    }

    /// Returns the secrets of a gateway by name.
    ///
    /// # Errors
    /// One of them has not arrived yet.
    pub(crate) fn values_for_gateway(
        &self,
        planned: &PlannedGateway,
    ) -> Result<BTreeMap<SecretName, SecretValue>, MissingSecret> {
        self.values_of(planned.secrets.keys().cloned().collect(), &planned.secrets)
    }

    fn values_of(
        &self,
        names: BTreeSet<SecretName>,
        versions: &BTreeMap<SecretName, SecretVersion>,
    ) -> Result<BTreeMap<SecretName, SecretValue>, MissingSecret> {
        let value = |name: SecretName| {
            let value = versions.get(&name).and_then(|number| self.values.get(number));
            match value {
                Some(value) => Ok((name, value.clone())),
                None => Err(MissingSecret(name)),
            }
        };
        names.into_iter().map(value).collect()
    }
}

/// The error for a secret that no server has sent yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("waiting for the secret {0} from a server")]
pub(crate) struct MissingSecret(SecretName);

#[cfg(test)]
mod tests {
    use icefield_spec::{Bytes, Cpu, Run};

    use super::*;

    #[test]
    fn missing_secrets_are_named_and_unused_ones_are_forgotten() {
        let name = |text: &str| icefield_spec::Name::new(text).unwrap();
        let run = Run::Exec { command: vec!["true".into()] };
        let mut unit = Unit::new(run, Cpu::from_millis(1), Bytes::new(1));
        unit.secret_env.insert("DB".into(), icefield_spec::SecretVariable::Plain("db".parse().unwrap()));
        unit.secrets.insert("db".parse().unwrap(), SecretVersion::new(7));
        let mut store = SecretStore::default();
        assert!(store.values_for(&unit).unwrap_err().to_string().contains("the secret db"));
        let value = SecretValue::from(b"hunter2".to_vec());
        store.add(NodeSecrets {
            schema: 1,
            values: [7, 8].map(|number| (SecretVersion::new(number), value.clone())).into(),
        });
        assert_eq!(store.values_for(&unit).unwrap()["db"].reveal(), b"hunter2");
        assert!(!format!("{store:?}").contains("hunter2"));
        let node_config = NodeConfig::empty(name("c"), name("n"));
        assert!(store.retain_planned(&node_config).is_empty());
        assert!(store.values_for(&unit).is_err());
    }
}
