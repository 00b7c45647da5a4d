use std::collections::BTreeMap;

use icefield_api::{SCHEMA, SecretList, SecretStatus};
use icefield_spec::{Name, SecretVersion};

use crate::State;
use crate::state::{SecretId, Version};

/// Returns the secrets that the config of `node` references, by version. Its agent gets these and no others.
pub fn secrets_of<'s>(state: &'s State, node: &Name) -> BTreeMap<SecretVersion, (&'s SecretId, &'s Version)> {
    let Some(generation) = state.node_config(node) else { return BTreeMap::new() };
    let numbers = generation.config.secrets().into_iter();
    numbers.filter_map(|number| Some((number, state.secrets.version(number)?))).collect()
}

/// Returns all secrets, without their values.
pub fn secrets(state: &State) -> SecretList {
    let status = |id: &SecretId| {
        let (number, version) = state.secrets.newest(id)?;
        Some(SecretStatus {
            name: id.name.clone(),
            namespace: id.namespace.clone(),
            version: number,
            set: version.set,
            by: version.by.clone(),
            services: state.users_of(id),
        })
    };
    SecretList { schema: SCHEMA, secrets: state.secrets.records.keys().filter_map(status).collect() }
}
