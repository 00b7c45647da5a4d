use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::SecretName;

/// The value of an environment variable that contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields)]
pub enum SecretVariable {
    /// The secret with this name.
    Plain(SecretName),
    /// A secret within text, such as a URL. The text may refer to the replica's variables as `$NAME`.
    Formatted {
        /// The text before the secret.
        prefix: String,
        /// The secret's name.
        secret: SecretName,
        /// The text after the secret.
        suffix: String,
    },
}

impl SecretVariable {
    /// Returns the secret's name.
    pub const fn secret(&self) -> &SecretName {
        match self {
            Self::Plain(secret) | Self::Formatted { secret, .. } => secret,
        }
    }

    /// Returns the text before and after the secret.
    pub fn affixes(&self) -> [&str; 2] {
        match self {
            Self::Plain(_) => ["", ""],
            Self::Formatted { prefix, suffix, .. } => [prefix, suffix],
        }
    }
}

impl From<SecretName> for SecretVariable {
    fn from(secret: SecretName) -> Self {
        Self::Plain(secret)
    }
}
