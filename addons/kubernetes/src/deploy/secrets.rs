use std::collections::BTreeMap;

use data_encoding::BASE64;
use icefield_spec::{Name, SecretName};
use serde_json::{Value, json};

use super::{DeployError, Request};
use crate::Kubernetes;
use crate::manifests::{Object, ObjectId, SecretKind, keys};

/// Builds the Secrets for the provided values, and records every Secret's version in the request's options.
pub(super) async fn prepare(
    api: &Kubernetes,
    needed: &BTreeMap<(String, SecretName), SecretKind>,
    cluster: &Name,
    request: &mut Request,
) -> Result<Vec<Object>, DeployError> {
    let mut objects = Vec::new();
    let mut missing = Vec::new();
    for (key @ (namespace, name), kind) in needed {
        let id = ObjectId::new("Secret", namespace, name.as_str());
        let live = api.get(&id).await.map_err(|error| DeployError::Object(id, error))?;
        let version = live.as_ref().and_then(|live| live.annotation(keys::SECRET_VERSION)?.parse::<u64>().ok());
        let version = match (request.secrets.get(name), &live) {
            (Some(value), _) => {
                let (kind, data) = contents(*kind, value);
                let is_new = live.as_ref().is_none_or(|live| live.0["data"] != data);
                let version = version.unwrap_or(0).saturating_add(is_new.into());
                let metadata = json!({
                    "namespace": namespace,
                    "name": name,
                    "labels": { keys::STACK: request.options.namespace, keys::CLUSTER: cluster },
                    "annotations": { keys::SECRET_VERSION: version.to_string() },
                });
                objects.push(Object(
                    json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": kind, "data": data }),
                ));
                Some(version)
            }
            (None, Some(live)) if *kind != SecretKind::Value || live.0["data"][keys::SECRET_VALUE].is_string() => {
                version
            }
            (None, _) => {
                missing.push(key.clone());
                None
            }
        };
        request.options.secret_versions.extend(version.map(|version| (key.clone(), version)));
    }
    if missing.is_empty() { Ok(objects) } else { Err(DeployError::Secrets(missing)) }
}

/// Returns the type and the data of a Secret.
fn contents(kind: SecretKind, value: &[u8]) -> (&'static str, Value) {
    match kind {
        SecretKind::Value => ("Opaque", json!({ keys::SECRET_VALUE: BASE64.encode(value) })),
        SecretKind::RegistryLogin => {
            ("kubernetes.io/dockerconfigjson", json!({ ".dockerconfigjson": BASE64.encode(value) }))
        }
        SecretKind::Certificate => {
            let blocks = pem::parse_many(value).unwrap_or_default();
            let (chain, key): (Vec<_>, Vec<_>) = blocks.into_iter().partition(|block| block.tag() == "CERTIFICATE");
            let [chain, key] = [chain, key].map(|blocks| BASE64.encode(pem::encode_many(&blocks).as_bytes()));
            ("kubernetes.io/tls", json!({ "tls.crt": chain, "tls.key": key }))
        }
    }
}
