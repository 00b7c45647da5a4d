use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A path directly in a Nix store: `/nix/store/<hash>-<name>`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StorePath(String);

/// An error parsing a [`StorePath`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a store path: {reason}")]
pub struct InvalidStorePath {
    text: String,
    reason: &'static str,
}

impl StorePath {
    /// The maximum length in bytes. File systems do not accept longer paths.
    pub const MAX_LEN: usize = 4_000;

    /// Parses `text` as a store path.
    ///
    /// # Errors
    /// Fails if `text` is not absolute, contains an empty part, `.` or `..`, or does not end in a hash and a name.
    pub fn new(text: &str) -> Result<Self, InvalidStorePath> {
        let fail = |reason| Err(InvalidStorePath { text: text.chars().take(120).collect(), reason });
        if text.len() > Self::MAX_LEN {
            return fail("it is too long");
        }
        let Some((store, last)) = text.rsplit_once('/').filter(|(store, _)| store.starts_with('/')) else {
            return fail("must be absolute, like \"/nix/store/<hash>-<name>\"");
        };
        if store.split('/').skip(1).any(|part| matches!(part, "" | "." | "..")) {
            return fail("no component may be empty, \".\" or \"..\"");
        }
        if !store.bytes().all(|b| b.is_ascii_graphic()) {
            return fail("must not contain whitespace or control characters");
        }
        let Some((hash, name)) = last.split_once('-').filter(|(_, name)| !name.is_empty()) else {
            return fail("must end in <hash>-<name>");
        };
        if hash.len() != 32
            || !hash.bytes().all(|b| b.is_ascii_digit() || (b.is_ascii_lowercase() && !b"eotu".contains(&b)))
        {
            return fail("the hash must be 32 characters of 0-9 and a-z without e, o, t, u");
        }
        if !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"+-._?=".contains(&b)) {
            return fail("the name may only contain letters, digits and +-._?=");
        }
        Ok(Self(text.into()))
    }

    /// The store directory of packages, see [`Package::Stored`](crate::Package::Stored). No machine has a directory of this name: each
    /// agent keeps packages in its own.
    pub const PACKAGE_STORE_DIR: &str = "/icefield/packages";

    /// True if it is the path of a package. Its name is the hash of its contents.
    pub fn is_package(&self) -> bool {
        self.0
            .strip_prefix(Self::PACKAGE_STORE_DIR)
            .is_some_and(|name| name.starts_with('/') && !name[1..].contains('/'))
    }

    /// Returns the path as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the last part of the path with a shortened hash, for display: `s5zyn9lm-nixos-system`. A package has nothing but a hash.
    pub fn short(&self) -> String {
        let last = self.0.rsplit('/').next().unwrap_or_default();
        let (hash, name) = last.split_once('-').unwrap_or((last, ""));
        let hash = hash.get(..8).unwrap_or(hash);
        if self.is_package() { hash.to_owned() } else { format!("{hash}-{name}") }
    }
}

impl FromStr for StorePath {
    type Err = InvalidStorePath;

    fn from_str(text: &str) -> Result<Self, InvalidStorePath> {
        Self::new(text)
    }
}

impl AsRef<std::path::Path> for StorePath {
    fn as_ref(&self) -> &std::path::Path {
        self.0.as_ref()
    }
}

impl fmt::Display for StorePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for StorePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

impl Serialize for StorePath {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for StorePath {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        Self::new(&text).map_err(serde::de::Error::custom)
    }
}

impl schemars::JsonSchema for StorePath {
    fn schema_name() -> Cow<'static, str> {
        "StorePath".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "A path in a Nix store: /nix/store/<hash>-<name>.",
            "pattern": "^/.+/[0-9abcdfghijklmnpqrsvwxyz]{32}-[A-Za-z0-9+._?=-]+$",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: &str = "s5zyn9lmv8cd1ag8hsh3iqfd6vjxfk2q";

    #[test]
    fn accepts_store_paths_only() {
        for good in [format!("/nix/store/{HASH}-nixos-system-n1-24.05"), format!("/tmp/x/store/{HASH}-a")] {
            assert_eq!(StorePath::new(&good).unwrap().as_str(), good);
        }
        let bad = [
            String::new(),
            format!("{HASH}-a"),
            format!("nix/store/{HASH}-a"),
            format!("/nix/store/{HASH}"),
            format!("/nix/store/{HASH}-"),
            format!("/nix/../store/{HASH}-a"),
            format!("/nix/store/{HASH}-a/bin"),
            format!("/nix/sto re/{HASH}-a"),
            format!("/nix/store/{}e-a", &HASH[1..]),
            format!("/nix/store/{HASH}-a\n"),
            format!("/{}/{HASH}-a", "x".repeat(StorePath::MAX_LEN)),
        ];
        for bad in bad {
            assert!(StorePath::new(&bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn has_a_short_display_form() {
        assert_eq!(
            StorePath::new(&format!("/nix/store/{HASH}-nixos-system")).unwrap().short(),
            "s5zyn9lm-nixos-system"
        );
    }
}
