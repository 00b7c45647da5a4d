use std::borrow::{Borrow, Cow};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{InvalidName, Name, is_shell_name};

/// The name of a secret, such as `db-password` or `DATABASE_URL`.
///
/// It has 1 to 128 of `A-Z`, `a-z`, `0-9`, `_`, `-` and `.`, and starts with neither `-` nor `.`. So it needs no escaping in file names
/// and URLs. Case matters. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SecretName(Arc<str>);

impl SecretName {
    /// Parses `text` as a name.
    pub fn new(text: &str) -> Result<Self, InvalidName> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
        if !(1..=128).contains(&text.len()) || !text.bytes().all(is_allowed) || text.starts_with(['-', '.']) {
            let reason =
                "a secret's name has 1 to 128 letters, digits, '_', '-' and '.', and starts with neither '-' nor '.'";
            return Err(InvalidName::new(text, reason));
        }
        Ok(Self(text.into()))
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// True if it is named like an environment variable: with a capital letter, or with the `__` of nested settings. Others, such as
    /// `db_password`, are meant for the services that name them.
    pub fn is_variable(&self) -> bool {
        let is_styled = self.0.contains(|letter: char| letter.is_ascii_uppercase()) || self.0.contains("__");
        is_styled && is_shell_name(&self.0) && !self.0.starts_with("ICEFIELD_")
    }

    /// Returns the name in the form used within the names of variables: `db-password` becomes `DB_PASSWORD`.
    pub fn to_env_name(&self) -> String {
        self.0.to_ascii_uppercase().replace(['-', '.'], "_")
    }
}

impl From<Name> for SecretName {
    fn from(name: Name) -> Self {
        Self(name.as_str().into())
    }
}

impl FromStr for SecretName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        Self::new(text)
    }
}

impl Borrow<str> for SecretName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for SecretName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SecretName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for SecretName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

impl PartialEq<&str> for SecretName {
    fn eq(&self, other: &&str) -> bool {
        &*self.0 == *other
    }
}

impl Serialize for SecretName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for SecretName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(&Cow::<'de, str>::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

impl schemars::JsonSchema for SecretName {
    fn schema_name() -> Cow<'static, str> {
        "SecretName".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "A secret's name, such as db-password or DATABASE_URL.",
            "pattern": "^[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}$",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_keeps_its_name_and_no_name_is_a_path_or_an_option() {
        for (good, is_variable) in [("db-password", false), ("GITEA__database__PASSWD", true), ("db_password", false)] {
            assert_eq!(SecretName::new(good).unwrap().is_variable(), is_variable);
        }
        for bad in ["", "..", "-a", "a/b", "a b", "ä", &"x".repeat(129)] {
            assert!(SecretName::new(bad).is_err(), "{bad:?}");
        }
    }
}
