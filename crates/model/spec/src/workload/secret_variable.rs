use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{SecretName, Unit};

/// The value of an environment variable that contains secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields)]
pub enum SecretVariable {
    /// The secret with this name.
    Plain(SecretName),
    /// A secret that need not exist. The variable is then unset.
    Optional {
        /// The secret's name.
        optional: SecretName,
    },
    /// A secret within text, such as a URL, in whose password it is percent-encoded. The text may refer to the replica's variables as
    /// `$NAME`.
    Formatted {
        /// The text before the secret.
        prefix: String,
        /// The secret's name.
        secret: SecretName,
        /// The text after the secret.
        suffix: String,
    },
    /// Texts and secrets, which are concatenated as they are.
    Joined(Vec<ValuePart>),
}

/// A part of [`SecretVariable::Joined`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields)]
pub enum ValuePart {
    /// Text, which may refer to the replica's variables as `$NAME`.
    Text(String),
    /// The value of a secret.
    Secret {
        /// The secret's name.
        secret: SecretName,
        /// The literal text to use while the secret is missing or empty. Without it, the secret must exist.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        default: Option<String>,
    },
}

impl SecretVariable {
    /// The start of a reference to a secret variable in the command of a container: `${secret:PASSWORD}`.
    pub const REFERENCE_PREFIX: &str = "secret:";

    /// Returns its secrets, each with true if it must exist.
    pub fn secrets(&self) -> Vec<(&SecretName, bool)> {
        match self {
            Self::Plain(secret) | Self::Formatted { secret, .. } => vec![(secret, true)],
            Self::Optional { optional } => vec![(optional, false)],
            Self::Joined(parts) => {
                let secrets = parts.iter().filter_map(|part| match part {
                    ValuePart::Secret { secret, default } => Some((secret, default.is_none())),
                    ValuePart::Text(_) => None,
                });
                secrets.collect()
            }
        }
    }

    /// Returns the texts around its secrets.
    pub fn texts(&self) -> Vec<&str> {
        match self {
            Self::Plain(_) | Self::Optional { .. } => Vec::new(),
            Self::Formatted { prefix, suffix, .. } => vec![prefix, suffix],
            Self::Joined(parts) => {
                let texts = parts.iter().filter_map(|part| match part {
                    ValuePart::Text(text) => Some(text.as_str()),
                    ValuePart::Secret { .. } => None,
                });
                texts.collect()
            }
        }
    }

    /// Returns what `${name}` in a command expands to until the container starts, if `name` refers to a secret variable: itself. So the
    /// value is in no record.
    pub fn deferred_reference(name: &str) -> Option<String> {
        name.starts_with(Self::REFERENCE_PREFIX).then(|| format!("${{{name}}}"))
    }
}

impl Unit {
    /// Iterates over the secret variables of the program, its sidecars and its init steps, each with a secret and true if that must exist.
    pub fn secret_variables(&self) -> impl Iterator<Item = (&String, &SecretName, bool)> {
        let all = self.secret_env.iter().chain(self.run.tasks().flat_map(|task| &task.secret_env));
        all.flat_map(|(name, value)| {
            value.secrets().into_iter().map(move |(secret, is_required)| (name, secret, is_required))
        })
    }

    /// True if there may be secrets that the unit gets once they exist.
    pub fn has_optional_secrets(&self) -> bool {
        self.env_secrets || self.secret_variables().any(|(.., is_required)| !is_required)
    }

    /// True if the unit gets the secret `name` once it exists, without requiring it.
    pub fn accepts_secret(&self, name: &SecretName) -> bool {
        self.inherits(name) || self.secret_variables().any(|(_, secret, is_required)| secret == name && !is_required)
    }

    /// Returns [`Self::secret_env`], and the variables that [`Self::env_secrets`] adds.
    pub fn secret_environment(&self) -> BTreeMap<String, SecretVariable> {
        let inherited = self.secrets.keys().filter(|name| self.inherits(name));
        inherited
            .map(|name| (name.to_string(), SecretVariable::Plain(name.clone())))
            .chain(self.secret_env.clone())
            .collect()
    }

    fn inherits(&self, name: &SecretName) -> bool {
        let variable = name.as_str();
        self.env_secrets
            && name.is_variable()
            && !self.env.contains_key(variable)
            && !self.secret_env.contains_key(variable)
    }
}
