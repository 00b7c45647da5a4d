use std::collections::BTreeMap;

use icefield_spec::{ImageReference, Name, SecretName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{SCHEMA, SecretValue};

/// A request for the credentials of an image registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RegistryLoginRequest {
    /// The pull secret, in the format of Docker's `config.json`.
    pub secret: SecretName,
    /// The secret's namespace, if it has one.
    #[serde(default)]
    pub namespace: Option<Name>,
    /// The registry's host, with its port if it has one.
    pub registry: String,
}

/// The credentials for an image registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegistryLogin {
    /// The schema version of the response.
    pub schema: u32,
    /// The credentials as `USER:PASSWORD`.
    pub auth: SecretValue,
}

/// An auth file written by `docker login` or `podman login`.
#[derive(Deserialize)]
struct LoginFile {
    auths: BTreeMap<String, LoginEntry>,
}

#[derive(Deserialize)]
struct LoginEntry {
    auth: Option<SecretValue>,
}

impl RegistryLogin {
    /// Finds the login for `registry` in the contents of a file that `docker login` or `podman login` has written.
    pub fn find(file: &[u8], registry: &str) -> Option<Self> {
        let file: LoginFile = serde_json::from_slice(file).ok()?;
        let mut logins = file.auths.into_iter().filter(|(name, _)| registry_of(name) == registry);
        logins.find_map(|(_, entry)| entry.auth).map(|auth| Self { schema: SCHEMA, auth })
    }
}

/// Returns the registry of an entry, which may be named by a URL.
fn registry_of(name: &str) -> &str {
    let name = name.split_once("://").map_or(name, |(_, rest)| rest);
    match name.split('/').next().unwrap_or_default() {
        "index.docker.io" | "registry-1.docker.io" => ImageReference::DOCKER_HUB,
        host => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_login_for_the_registry_is_found() {
        let file =
            br#"{"auths": {"https://index.docker.io/v1/": {"auth": "YTpi"}, "quay.io": {"auth": "Yzpk"}, "b.io": {}}}"#;
        let login = |registry| RegistryLogin::find(file, registry).map(|login| login.auth.reveal().to_vec());
        assert_eq!(login("docker.io").unwrap(), b"a:b");
        assert_eq!(login("quay.io").unwrap(), b"c:d");
        assert_eq!([login("b.io"), login("quay.io.evil.org"), login("quay.io:8")], [None, None, None]);
        assert_eq!(RegistryLogin::find(b"a password", "quay.io"), None);
    }
}
