use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The operating system user that a program runs as: a name from `/etc/passwd`, or a user ID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SystemUser(String);

/// An error parsing a [`SystemUser`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid system user {text:?}: {reason}")]
pub struct InvalidSystemUser {
    text: String,
    reason: &'static str,
}

impl SystemUser {
    /// The maximum length of a name that every system accepts, in bytes (glibc's `UT_NAMESIZE` without the terminating NUL).
    pub const MAX_LEN: usize = 31;

    /// The entry in an agent's list of drivers that allows services to run as any user there.
    pub const ANY_DRIVER: &str = "user:*";

    /// Returns the user `root`.
    pub fn root() -> Self {
        Self("root".into())
    }

    /// Parses `text` as a user. User ID 0 becomes [`Self::root`].
    ///
    /// # Errors
    /// Fails if `text` is neither a name that `useradd` would accept nor a user ID that a process can have.
    pub fn new(text: &str) -> Result<Self, InvalidSystemUser> {
        let invalid = |reason| InvalidSystemUser { text: text.chars().take(40).collect(), reason };
        account_name(text).map(Self).map_err(invalid)
    }

    /// Returns the name or user ID as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the user ID, or `None` if the user was given by name. `root` has 0.
    pub fn number(&self) -> Option<u32> {
        if self.is_root() { Some(0) } else { self.0.parse().ok() }
    }

    /// True if this is `root`.
    pub fn is_root(&self) -> bool {
        self.0 == "root"
    }

    /// Returns the entry in an agent's list of drivers that allows services to run as this user there.
    pub fn driver(&self) -> String {
        format!("user:{self}")
    }
}

/// Returns the name or number of a user or group in its only form: without leading zeros, and `root` for 0.
///
/// # Errors
/// Returns the reason if `text` is neither a name that `useradd` would accept nor a number that a process can have.
pub(crate) fn account_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        return Err("it is empty");
    }
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return match text.parse::<u32>() {
            Ok(0) => Ok("root".into()),
            // The kernel reads these numbers as "no change".
            Ok(0xffff | u32::MAX) | Err(_) => Err("the ID is out of range"),
            Ok(number) => Ok(number.to_string()),
        };
    }
    if text.len() > SystemUser::MAX_LEN {
        return Err("it is longer than 31 characters");
    }
    let starts_well = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_');
    let is_known = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.');
    if !starts_well || !text.bytes().all(is_known) {
        return Err("must start with a letter or '_' and contain only letters, digits, '_', '-' and '.'");
    }
    Ok(text.to_owned())
}

impl FromStr for SystemUser {
    type Err = InvalidSystemUser;

    fn from_str(text: &str) -> Result<Self, InvalidSystemUser> {
        Self::new(text)
    }
}

impl fmt::Display for SystemUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for SystemUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl Serialize for SystemUser {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for SystemUser {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        Self::new(&text).map_err(serde::de::Error::custom)
    }
}

impl JsonSchema for SystemUser {
    fn schema_name() -> Cow<'static, str> {
        "SystemUser".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "A user of the machine, by name or number: \"postgres\", \"1000\".",
            "pattern": "^([A-Za-z_][A-Za-z0-9_.-]{0,30}|[0-9]{1,10})$",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_a_name_or_a_number() {
        for good in ["postgres", "_apt", "www-data", "systemd-network", "1000", "4294967294"] {
            assert_eq!(SystemUser::new(good).unwrap().as_str(), good);
        }
        for zero in ["0", "000", "root"] {
            let root = SystemUser::new(zero).unwrap();
            assert!(root.is_root() && root.number() == Some(0) && root.driver() == "user:root", "{zero:?}");
        }
        assert_eq!(SystemUser::new("0999").unwrap().number(), Some(999));
        let long = "x".repeat(SystemUser::MAX_LEN + 1);
        for bad in ["", "-a", "7up", "a:b", "a b", "a\n", "ä", "*", "65535", "4294967295", "99999999999", &long] {
            assert!(SystemUser::new(bad).is_err(), "{bad:?}");
        }
    }

    proptest::proptest! {
        /// Every accepted user can be written into a line of `/etc/passwd`, and reads back unchanged.
        #[test]
        fn what_is_taken_is_harmless(text in ".{0,40}") {
            if let Ok(user) = SystemUser::new(&text) {
                assert!(!user.as_str().contains([':', '\n', '/', '*', ' ']));
                assert_eq!(SystemUser::new(user.as_str()), Ok(user));
            }
        }
    }
}
