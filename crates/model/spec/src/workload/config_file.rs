use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{SecretName, ServiceRef, template};

/// A configuration file that the node writes for each replica of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfigFile {
    /// The content of the file.
    pub content: FileContent,
    /// The permission bits of the file.
    pub mode: FileMode,
    /// The action on a running replica when the content changes. If it is absent, nothing happens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reload: Option<Reload>,
}

/// The content of a [`ConfigFile`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum FileContent {
    /// Literal content.
    Text {
        /// The file's literal content.
        text: String,
    },
    /// A template that is rendered for each replica; see [`template`].
    Template {
        /// The Jinja template source.
        template: String,
        /// The data that the template uses. The template engine sets this; values in a submitted spec are ignored.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        references: Vec<template::Reference>,
    },
    /// The value of a secret, as bytes.
    Secret {
        /// The secret's name.
        secret: SecretName,
    },
}

/// The action on a running replica when one of its files changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum Reload {
    /// Sends a signal to the replica's program.
    Signal {
        /// The signal that triggers a config reload.
        signal: ReloadSignal,
    },
    /// Stops the replica and starts it again.
    Restart,
}

/// A signal that tells a program to read its files again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum ReloadSignal {
    /// SIGHUP.
    Hup,
    /// SIGUSR1.
    Usr1,
    /// SIGUSR2.
    Usr2,
    /// SIGWINCH.
    Winch,
}

impl ReloadSignal {
    /// All signals, by name.
    pub const ALL: [(&'static str, Self); 4] =
        [("HUP", Self::Hup), ("USR1", Self::Usr1), ("USR2", Self::Usr2), ("WINCH", Self::Winch)];
}

/// The permission bits of a file, written in octal (`"0644"`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct FileMode(u32);

/// An error parsing a [`FileMode`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid file mode {0:?}: must be octal like \"0644\", and at most 0777")]
pub struct InvalidMode(String);

impl FileMode {
    /// The default permission bits.
    pub const DEFAULT: Self = Self(0o644);
    /// The default permission bits of a file that contains a secret.
    pub const SECRET: Self = Self(0o400);

    /// Returns the permission bits.
    pub const fn bits(self) -> u32 {
        self.0
    }
}

impl FromStr for FileMode {
    type Err = InvalidMode;

    fn from_str(text: &str) -> Result<Self, InvalidMode> {
        let fail = || InvalidMode(text.chars().take(20).collect());
        let octal = (3..=4).contains(&text.len()) && text.bytes().all(|byte| (b'0'..=b'7').contains(&byte));
        let bits = octal.then(|| u32::from_str_radix(text, 8).ok()).flatten();
        bits.filter(|bits| *bits <= 0o777).map(Self).ok_or_else(fail)
    }
}

impl fmt::Display for FileMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04o}", self.0)
    }
}

impl fmt::Debug for FileMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for FileMode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for FileMode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

impl JsonSchema for FileMode {
    fn schema_name() -> Cow<'static, str> {
        "FileMode".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "Permission bits in octal: \"0644\".",
            "pattern": "^0?[0-7]{3}$",
        })
    }
}

impl ConfigFile {
    /// Returns the secrets whose values the file contains.
    pub fn secrets(&self) -> BTreeSet<SecretName> {
        self.pinned_secrets().into_iter().chain(self.live_secrets().cloned()).collect()
    }

    /// Returns the secrets of which the file contains all versions in use. A new version changes the file of a running replica.
    pub fn live_secrets(&self) -> impl Iterator<Item = &SecretName> {
        let references = match &self.content {
            FileContent::Template { references, .. } => references.as_slice(),
            FileContent::Text { .. } | FileContent::Secret { .. } => &[],
        };
        references.iter().filter_map(|reference| match reference {
            template::Reference::SecretVersions(secret) => Some(secret),
            _ => None,
        })
    }

    /// Returns the secrets of which the file contains one version. A new version makes a new revision.
    pub fn pinned_secrets(&self) -> BTreeSet<SecretName> {
        match &self.content {
            FileContent::Text { .. } => BTreeSet::new(),
            FileContent::Secret { secret } => BTreeSet::from([secret.clone()]),
            FileContent::Template { references, .. } => references
                .iter()
                .filter_map(|reference| match reference {
                    template::Reference::Secret(secret) => Some(secret.clone()),
                    _ => None,
                })
                .collect(),
        }
    }

    /// Returns the services whose endpoints the file contains.
    pub fn peers(&self) -> BTreeSet<ServiceRef> {
        let FileContent::Template { references, .. } = &self.content else { return BTreeSet::new() };
        let services = references.iter().filter_map(|reference| match reference {
            template::Reference::Endpoints { service, .. } => Some(service.clone()),
            _ => None,
        });
        services.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mode_is_octal_and_nothing_else() {
        for (text, bits) in [("0644", 0o644), ("600", 0o600), ("0000", 0), ("0777", 0o777)] {
            assert_eq!(text.parse::<FileMode>().unwrap().bits(), bits);
        }
        assert_eq!(FileMode::DEFAULT.to_string(), "0644");
        for bad in ["", "64", "0888", "1777", "7777", "+644", "00644", "rw-r--r--"] {
            assert!(bad.parse::<FileMode>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn says_which_secrets_and_services_it_needs() {
        let template = "{{ secrets.db_password }} {% for peer in endpoints.api.http %}{{ peer }}{% endfor %}";
        let references = r#"[{"secret": "db-password"}, {"endpoints": {"service": "api", "port": "http"}}]"#;
        let references = serde_json::from_str(references).unwrap();
        let content = FileContent::Template { template: template.into(), references };
        let file = ConfigFile { content, mode: FileMode::DEFAULT, reload: None };
        let name = |text: &str| crate::Name::new(text).unwrap();
        assert_eq!(file.secrets(), BTreeSet::from(["db-password".parse().unwrap()]));
        assert_eq!(file.peers(), BTreeSet::from([name("api").into()]));
    }
}
