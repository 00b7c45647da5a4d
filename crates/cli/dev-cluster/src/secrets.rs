use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::io::Read;

use icefield_api::{SecretRequest, SecretValue};
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_spec::{Name, SecretName, Spec};

/// The start of the line about secrets that got random values. `dev --detach` looks for it in the log.
pub const UNSET_SECRET_PREFIX: &str = "no value set for ";

/// The namespace and the name of a secret.
type Id = (Option<Name>, SecretName);

/// The secrets of a dev cluster that were given on the command line. All others get random values.
#[derive(Debug, Clone, Default)]
pub struct DevSecrets {
    given: BTreeMap<Id, SecretValue>,
}

impl DevSecrets {
    /// Parses secrets from the command line: `NAME=VALUE` or `NAMESPACE/NAME=VALUE`.
    pub fn parse(all: &[String]) -> Result<Self, CommandError> {
        let mut given = BTreeMap::new();
        for text in all {
            // The error does not show the text, because that may be the value.
            let wrong =
                || CommandError::new("--secret needs NAME=VALUE").hint("for example: --secret db-password=VALUE");
            let (id, value) = text.split_once('=').filter(|(_, value)| !value.is_empty()).ok_or_else(wrong)?;
            let (namespace, name) = id.rsplit_once('/').map_or((None, id), |(namespace, name)| (Some(namespace), name));
            let invalid = |error: icefield_spec::InvalidName| CommandError::new(error.to_string());
            let id = (namespace.map(Name::new).transpose().map_err(invalid)?, name.parse().map_err(invalid)?);
            given.insert(id, SecretValue::from(value.as_bytes().to_vec()));
        }
        Ok(Self { given })
    }

    /// Adds values for the secrets without a namespace that were not given.
    pub fn with_defaults(mut self, defaults: &BTreeMap<SecretName, SecretValue>) -> Self {
        for (name, value) in defaults {
            self.given.entry((None, name.clone())).or_insert_with(|| value.clone());
        }
        self
    }

    /// Sets the secrets that were given. It is done once, so values that a user sets later stay.
    pub async fn set_provided(&self, client: &Client) -> Result<(), ClientError> {
        for ((namespace, name), value) in &self.given {
            set(client, namespace.as_ref(), name, value.clone()).await?;
        }
        Ok(())
    }

    /// Gives a random value to each secret that `spec` names and the cluster does not have, and returns their names.
    pub async fn generate_missing(&self, client: &Client, spec: &Spec) -> Result<Vec<String>, CommandError> {
        let mut there: BTreeSet<Id> =
            client.secrets().await?.secrets.into_iter().map(|secret| (secret.namespace, secret.name)).collect();
        // The apply creates these.
        there.extend(spec.generated_secrets().map(|(_, namespace, name)| (namespace.cloned(), name.clone())));
        let services = spec.services.values().map(|service| (&service.namespace, &service.unit));
        let jobs = spec.jobs.values().map(|job| (&job.namespace, &job.unit));
        let of_units = services.chain(jobs).map(|(namespace, unit)| (namespace, unit.secret_names()));
        let of_sinks = spec.log_sinks.values().map(|sink| (&sink.namespace, sink.secret_names()));
        let of_gateways = spec.services.values().map(|own| (&own.namespace, own.ingress_secrets()));
        let named = of_units
            .chain(of_sinks)
            .chain(of_gateways)
            .flat_map(|(namespace, names)| names.into_iter().map(|name| (namespace.clone(), name)));
        let of_telemetry =
            spec.telemetry.iter().flat_map(|telemetry| telemetry.secrets()).map(|name| (None, name.clone()));
        let missing: BTreeSet<Id> = named.chain(of_telemetry).filter(|id| !there.contains(id)).collect();
        for (namespace, name) in &missing {
            set(client, namespace.as_ref(), name, random()?).await?;
        }
        Ok(missing.into_iter().map(|(_, name)| name.to_string()).collect())
    }
}

async fn set(
    client: &Client,
    namespace: Option<&Name>,
    name: &SecretName,
    value: SecretValue,
) -> Result<(), ClientError> {
    let request = SecretRequest { name: name.clone(), namespace: namespace.cloned(), team: None, value };
    client.set_secret(&request).await.map(drop)
}

/// Returns a random value, as text so that a variable can hold it.
fn random() -> io::Result<SecretValue> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(SecretValue::from(bytes.iter().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect::<Vec<u8>>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_given_by_its_name_and_perhaps_its_namespace() {
        let parse = |text: &str| DevSecrets::parse(&[text.to_owned()]);
        let name = |text: &str| Name::new(text).unwrap();
        let given = parse("team/db-password=a=b").unwrap().given;
        assert_eq!(given[&(Some(name("team")), "db-password".parse().unwrap())].reveal(), b"a=b");
        assert_eq!(parse("key=x").unwrap().given[&(None, "key".parse().unwrap())].reveal(), b"x");
        for bad in ["hunter2", "key=", "=hunter2", "-key=hunter2", "/key=hunter2"] {
            assert!(!parse(bad).unwrap_err().text().contains("hunter2"), "{bad}");
        }
    }

    #[test]
    fn generated_secrets_are_unique_text() {
        let value = random().unwrap();
        assert_eq!(value.text().unwrap().len(), 32);
        assert!(value != random().unwrap());
    }
}
