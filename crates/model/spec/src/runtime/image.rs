use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Health, NixSource, SecretName, StorePath};

/// The source of a container's file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields)]
pub enum Image {
    /// An image in a registry, with its tag or digest; see [`ImageReference`].
    Registry(String),
    /// An archive in the project directory, as `podman save` or `docker save` writes it.
    Archive {
        /// The archive's path, relative to the project directory.
        archive: String,
    },
    /// An image that `podman build` makes.
    Dockerfile(Dockerfile),
    /// The closure of a program that Nix builds. There is no image at all.
    Nix {
        /// The program's package.
        nix: NixSource,
    },
}

/// The instructions for building an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Dockerfile {
    /// The build context, relative to the project directory. Without one, it is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// The content of the Dockerfile, instead of a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The Dockerfile's path, relative to the project directory. Defaults to `Containerfile` or `Dockerfile` in the context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// The stage to build, if not the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The values of the build's arguments (`ARG`).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub args: BTreeMap<String, String>,
    /// The secrets for `RUN --mount=type=secret`, by their IDs. Any other ID gets the secret of that name, if there is one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, SecretName>,
}

impl Dockerfile {
    /// The ID of a secret mount that is a shell script, which exports all secrets that are named like variables.
    pub const ENV_SECRET: &str = "icefield-env";
    /// The build argument that changes with [`Self::ENV_SECRET`]. A mount alone never invalidates a cached step.
    pub const ENV_VERSION_ARGUMENT: &str = "ICEFIELD_ENV_VERSION";
}

/// An image as the cluster stores it: in packages, which nodes get from the servers and from each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StoredImage {
    /// The digest that the image reference resolved to, such as `sha256:…`.
    pub digest: String,
    /// The image for each type of system, such as `x86_64-linux`.
    pub systems: BTreeMap<String, ImageFiles>,
    /// The image's `HEALTHCHECK`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
}

/// The packages of an image for one type of system. Each has one file, [`ImageFiles::BLOB_FILE_NAME`], so images share equal layers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImageFiles {
    /// The image's configuration, in the format of the OCI image specification.
    pub config: StorePath,
    /// The layers, lowest first. Each is a tar archive, plain or compressed with gzip or Zstandard.
    pub layers: Vec<StorePath>,
}

impl ImageFiles {
    /// The name of the file in each package.
    pub const BLOB_FILE_NAME: &str = "blob";
    /// The maximum number of layers of an image. Overlay file systems allow no more.
    pub const MAX_LAYERS: usize = 127;

    /// Returns all packages.
    pub fn paths(&self) -> impl Iterator<Item = &StorePath> {
        std::iter::once(&self.config).chain(&self.layers)
    }
}

/// An image reference: `[REGISTRY/]REPOSITORY[:TAG][@sha256:DIGITS]`. Short names are normalized as in Docker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageReference {
    /// The registry's host, with its port if it has one.
    pub registry: String,
    /// The path within the registry, such as `library/nginx`.
    pub repository: String,
    /// The tag; `latest` if the name has none.
    pub tag: String,
    /// The digest. If there is one, the tag has no effect.
    pub digest: Option<String>,
}

/// An error parsing an [`ImageReference`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid image reference {text:?}: {reason}")]
pub struct InvalidImage {
    text: String,
    reason: &'static str,
}

impl ImageReference {
    /// The default registry.
    pub const DOCKER_HUB: &str = "docker.io";

    /// True if the string is an OCI SHA-256 digest.
    pub fn is_digest(text: &str) -> bool {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        text.strip_prefix("sha256:").is_some_and(|digits| digits.len() == 64 && digits.bytes().all(is_digit))
    }
}

impl FromStr for ImageReference {
    type Err = InvalidImage;

    fn from_str(text: &str) -> Result<Self, InvalidImage> {
        let invalid = |reason| Err(InvalidImage { text: text.chars().take(200).collect(), reason });
        let (name, digest) = text.split_once('@').map_or((text, None), |(name, digest)| (name, Some(digest)));
        let (registry, path) = match name.split_once('/') {
            Some(("index.docker.io", path)) => (Self::DOCKER_HUB, path),
            Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
            _ => (Self::DOCKER_HUB, name),
        };
        let (repository, tag) = path.split_once(':').unwrap_or((path, "latest"));
        let is_word = |word: &str, more: &[u8]| {
            word.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_' || first == '[')
                && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || more.contains(&byte))
        };
        if name.len() > 400 {
            return invalid("it is too long");
        }
        if !is_word(registry, b".-:[]") {
            return invalid("the registry is not a valid host name");
        }
        if !repository.split('/').all(|part| is_word(part, b"._-")) || repository.contains(char::is_uppercase) {
            return invalid("a repository may only contain lowercase letters, digits, '.', '_', '-' and '/'");
        }
        if !is_word(tag, b"._-") {
            return invalid("a tag may only contain letters, digits, '.', '_' and '-'");
        }
        if digest.is_some_and(|digest| !Self::is_digest(digest)) {
            return invalid("a digest is \"sha256:\" and 64 hexadecimal digits");
        }
        let is_official = registry == Self::DOCKER_HUB && !repository.contains('/');
        Ok(Self {
            registry: registry.to_owned(),
            repository: if is_official { format!("library/{repository}") } else { repository.to_owned() },
            tag: tag.to_owned(),
            digest: digest.map(str::to_owned),
        })
    }
}

impl fmt::Display for ImageReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.digest {
            Some(digest) => write!(f, "{}/{}@{digest}", self.registry, self.repository),
            None => write!(f, "{}/{}:{}", self.registry, self.repository, self.tag),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_mean_what_they_mean_to_docker() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let names = [
            ("nginx", "docker.io/library/nginx:latest".to_owned()),
            ("grafana/loki:3.1", "docker.io/grafana/loki:3.1".to_owned()),
            ("localhost/app", "localhost/app:latest".to_owned()),
            ("[::1]:5000/a/b/c:v1", "[::1]:5000/a/b/c:v1".to_owned()),
            (&format!("quay.io/a:1@{digest}"), format!("quay.io/a@{digest}")),
        ];
        for (short, whole) in names {
            assert_eq!(short.parse::<ImageReference>().unwrap().to_string(), whole);
        }
    }

    #[test]
    fn a_name_cannot_lead_to_another_url_or_be_an_option() {
        for name in
            ["", "-v", "a b", "Nginx", "a.io/../b", "a.io//b", "a:1/b?c", "a:", "a@sha256:12", "u@a.io/b", "a#b"]
        {
            assert!(name.parse::<ImageReference>().is_err(), "{name}");
        }
    }
}
