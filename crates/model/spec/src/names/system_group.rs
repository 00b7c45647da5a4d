use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::system_user::account_name;

/// An operating system group that a program is in: a name from `/etc/group`, or a group ID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SystemGroup(String);

/// An error parsing a [`SystemGroup`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid group {text:?}: {reason}")]
pub struct InvalidSystemGroup {
    text: String,
    reason: &'static str,
}

impl SystemGroup {
    /// Parses `text` as a group. Group ID 0 becomes `root`.
    ///
    /// # Errors
    /// Fails if `text` is neither a name that `groupadd` would accept nor a group ID that a process can have.
    pub fn new(text: &str) -> Result<Self, InvalidSystemGroup> {
        let invalid = |reason| InvalidSystemGroup { text: text.chars().take(40).collect(), reason };
        account_name(text).map(Self).map_err(invalid)
    }

    /// Returns the name or group ID as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the group ID, or `None` if the group was given by name. `root` has 0.
    pub fn number(&self) -> Option<u32> {
        if self.0 == "root" { Some(0) } else { self.0.parse().ok() }
    }
}

impl FromStr for SystemGroup {
    type Err = InvalidSystemGroup;

    fn from_str(text: &str) -> Result<Self, InvalidSystemGroup> {
        Self::new(text)
    }
}

impl fmt::Display for SystemGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for SystemGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl Serialize for SystemGroup {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for SystemGroup {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        Self::new(&text).map_err(serde::de::Error::custom)
    }
}

impl JsonSchema for SystemGroup {
    fn schema_name() -> Cow<'static, str> {
        "SystemGroup".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "A group of the machine, by name or number: \"ssl-cert\", \"1000\".",
            "pattern": "^([A-Za-z_][A-Za-z0-9_.-]{0,30}|[0-9]{1,10})$",
        })
    }
}
