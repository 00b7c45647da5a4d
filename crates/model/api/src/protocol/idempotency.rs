use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::str::FromStr;

/// The idempotency key of a write request. The request is executed once, however often it is retried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyKey(String);

impl IdempotencyKey {
    /// The HTTP header that carries the idempotency key.
    pub const HEADER: &str = "idempotency-key";
    /// The maximum key length, in bytes.
    pub const MAX_BYTES: usize = 128;

    /// Generates a key that no other request has.
    pub fn fresh() -> Self {
        // Each `RandomState` is seeded by the operating system, and differs from all others of this process.
        let half = || RandomState::new().hash_one(0);
        Self(format!("{:016x}{:016x}", half(), half()))
    }

    /// Returns the key's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for IdempotencyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An error from parsing an [`IdempotencyKey`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid idempotency key: must be 1 to {} visible ASCII characters without spaces, such as a random UUID",
    IdempotencyKey::MAX_BYTES
)]
pub struct InvalidIdempotencyKey;

impl FromStr for IdempotencyKey {
    type Err = InvalidIdempotencyKey;

    fn from_str(text: &str) -> Result<Self, InvalidIdempotencyKey> {
        let fits = (1..=Self::MAX_BYTES).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
        if fits {
            return Ok(Self(text.to_owned()));
        }
        Err(InvalidIdempotencyKey)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_two_fresh_keys_are_the_same() {
        let keys: BTreeSet<String> = (0..10_000).map(|_| IdempotencyKey::fresh().to_string()).collect();
        assert_eq!(keys.len(), 10_000);
        assert!(keys.iter().all(|key| key.parse::<IdempotencyKey>().is_ok()));
    }

    #[test]
    fn what_is_no_key_is_refused() {
        for text in ["", "a b", "tab\t", "ä", &"x".repeat(129)] {
            assert!(text.parse::<IdempotencyKey>().is_err(), "{text:?}");
        }
        assert!("x".repeat(128).parse::<IdempotencyKey>().is_ok());
    }
}
