use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use icefield_spec::{Name, SystemUser};
use serde::{Deserialize, Deserializer, Serialize};

/// One ability of an agent: a kind of [`icefield_spec::Run`] that it can start (`exec`), or a user, group or capability
/// that services may have ([`icefield_spec::Privilege::driver`]: `user:postgres`, `user:*`, `group-docker`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct Driver(String);

/// An error from parsing a [`Driver`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid driver: expected a name like exec, or a user like user:postgres")]
pub struct InvalidDriver;

impl Driver {
    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Driver {
    type Err = InvalidDriver;

    fn from_str(text: &str) -> Result<Self, InvalidDriver> {
        let is_valid = match text.strip_prefix("user:") {
            Some(user) => text == SystemUser::ANY_DRIVER || SystemUser::new(user).is_ok(),
            None => Name::new(text).is_ok(),
        };
        is_valid.then(|| Self(text.to_owned())).ok_or(InvalidDriver)
    }
}

impl fmt::Display for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl PartialEq<&str> for Driver {
    fn eq(&self, other: &&str) -> bool {
        self.0 == *other
    }
}

impl<'de> Deserialize<'de> for Driver {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Cow::<'de, str>::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl schemars::JsonSchema for Driver {
    fn schema_name() -> Cow<'static, str> {
        "Driver".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "A workload driver that an agent supports (exec), or a user, group or capability that services may use on its node \
             (user:postgres, group-docker, capability-net-admin; user:*, groups and capabilities allow all).",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_a_name_or_a_user() {
        for good in ["exec", "nixos", "user:*", "user:root", "user:1000", "user:_apt"] {
            assert_eq!(good.parse::<Driver>().unwrap(), good);
        }
        for bad in ["", "user:", "user:a b", "exec\n", "User:root", &"x".repeat(100)] {
            assert_eq!(bad.parse::<Driver>(), Err(InvalidDriver), "{bad:?}");
        }
    }
}
