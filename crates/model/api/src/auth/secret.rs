use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use data_encoding::BASE64;
use icefield_spec::{Name, SecretName, SecretVersion, ServiceName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroizing;

/// The value of a secret. It is never printed, is serialized as base64, and is zeroized on drop.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretValue(Arc<Zeroizing<Vec<u8>>>);

impl SecretValue {
    /// The maximum value length, in bytes.
    pub const MAX_BYTES: usize = 32 << 10;

    /// Exposes the plaintext.
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }

    /// Returns the value as text, if an environment variable or a template can hold it: UTF-8 without NUL.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.0).ok().filter(|text| !text.contains('\0'))
    }
}

impl From<Vec<u8>> for SecretValue {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Arc::new(Zeroizing::new(bytes)))
    }
}

impl fmt::Debug for SecretValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretValue(…)")
    }
}

impl Serialize for SecretValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&Zeroizing::new(BASE64.encode(&self.0)))
    }
}

impl<'de> Deserialize<'de> for SecretValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        // The library's error would say which byte is wrong, and so reveal something of the value.
        let bytes =
            BASE64.decode(text.as_bytes()).map_err(|_| serde::de::Error::custom("the value is not valid base64"))?;
        Ok(bytes.into())
    }
}

impl JsonSchema for SecretValue {
    fn schema_name() -> Cow<'static, str> {
        "SecretValue".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "contentEncoding": "base64",
            "description": "A secret's value in base64: at most 32768 bytes.",
        })
    }
}

/// Sets the value of a new or an existing secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretRequest {
    /// The secret's name.
    pub name: SecretName,
    /// The namespace whose services may use the secret; without one, it is for services without a namespace.
    #[serde(default)]
    pub namespace: Option<Name>,
    /// The team that `namespace` is an environment of. A caller who is limited to teams can omit it. For anybody else, a namespace without
    /// it is a team of its own, and the request fails with 403 if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
    /// The secret value to store.
    pub value: SecretValue,
}

/// The response to a [`SecretRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The version assigned to this value. All secrets share one version sequence.
    pub version: SecretVersion,
    /// True if the value differs from the one before.
    pub changed: bool,
    /// The services that get the new value now, each according to its update policy, and the jobs whose next run gets it.
    pub services: Vec<ServiceName>,
    /// The jobs without a schedule that use the secret. A new value does not run them again, so they keep the old one until the next apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<ServiceName>,
}

/// Sets several secrets at once, so that no replica starts with only some of the new values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretImport {
    /// See [`SecretRequest::namespace`].
    #[serde(default)]
    pub namespace: Option<Name>,
    /// See [`SecretRequest::team`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
    /// The values, by name.
    pub values: BTreeMap<SecretName, SecretValue>,
}

/// The response to a [`SecretImport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretImportResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The secrets that are new, or have another value.
    pub changed: Vec<SecretName>,
    /// See [`SecretResponse::services`].
    pub services: Vec<ServiceName>,
    /// See [`SecretResponse::kept`].
    pub kept: Vec<ServiceName>,
}

/// A git endpoint's request for the secrets that a build mounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BuildSecretsRequest {
    /// The namespace of the services that are built.
    pub namespace: Option<Name>,
    /// The secrets.
    pub names: BTreeSet<SecretName>,
}

/// The response to a [`BuildSecretsRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BuildSecrets {
    /// The schema version of the response.
    pub schema: u32,
    /// The newest version and value of each requested secret that exists.
    pub values: BTreeMap<SecretName, (SecretVersion, SecretValue)>,
}

/// A secret, without its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretStatus {
    /// The secret's name.
    pub name: SecretName,
    /// The namespace whose services may use the secret.
    pub namespace: Option<Name>,
    /// The latest version.
    pub version: SecretVersion,
    /// The time when that version was set, in Unix milliseconds.
    pub set: Timestamp,
    /// The user who set the secret.
    pub by: String,
    /// The services and jobs that use the secret.
    pub services: Vec<ServiceName>,
}

/// All secrets, without their values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretList {
    /// The schema version of the response.
    pub schema: u32,
    /// The secrets, by namespace and name.
    pub secrets: Vec<SecretStatus>,
}

/// The secrets that a node's config names. Only the node's agent gets them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeSecrets {
    /// The schema version of the response.
    pub schema: u32,
    /// The secret values, keyed by version.
    pub values: BTreeMap<SecretVersion, SecretValue>,
}

/// Registers a server's public key, with which the cluster key is sealed for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServerKeyRequest {
    /// The X25519 public key, in base64.
    pub public: String,
}

/// The response to a request that succeeded and returns no data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Done {
    /// The schema version of the response.
    pub schema: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_travels_and_is_not_shown() {
        let value = SecretValue::from(b"hunter2".to_vec());
        let text = serde_json::to_string(&value).unwrap();
        assert_eq!(text, "\"aHVudGVyMg==\"");
        assert_eq!(serde_json::from_str::<SecretValue>(&text).unwrap(), value);
        assert!(!format!("{value:?}").contains("hunter"));
        let error = serde_json::from_str::<SecretValue>("\"hunter2!\"").unwrap_err().to_string();
        assert!(!error.contains("hunter"), "{error}");
        assert_eq!((value.text(), SecretValue::from(vec![0xff]).text()), (Some("hunter2"), None));
    }
}
