use std::fmt;
use std::str::FromStr;

use icefield_spec::{InvalidName, Name, SecretName};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The id of a secret: its name and its namespace, if it has one. Written `shop/db-password`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SecretId {
    /// The namespace whose services and jobs may use it; `None` for those of no namespace.
    pub namespace: Option<Name>,
    /// The name.
    pub name: SecretName,
}

impl fmt::Display for SecretId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{namespace}/{}", self.name),
            None => self.name.fmt(f),
        }
    }
}

impl FromStr for SecretId {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        Ok(match text.split_once('/') {
            Some((namespace, name)) => Self { namespace: Some(Name::new(namespace)?), name: SecretName::new(name)? },
            None => Self { namespace: None, name: SecretName::new(text)? },
        })
    }
}

impl Serialize for SecretId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for SecretId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}
