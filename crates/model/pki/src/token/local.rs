use std::fmt;
use std::str::FromStr;

use ring::rand::{SecureRandom, SystemRandom};

use super::{InvalidToken, text};
use crate::PkiError;

/// The secret of a cluster that speaks plain HTTP on one machine: `icefield-local.` and 52 letters and digits.
///
/// Every request to such a cluster carries it, including those between its servers. Anyone who has it may do everything
/// there. `Debug` hides it, and `==` takes constant time.
#[derive(Clone)]
pub struct LocalToken {
    secret: [u8; 32],
}

impl LocalToken {
    /// The kind's label in the encoded token.
    const PREFIX: &'static str = "local";
    /// The context with which [`LocalToken::of_node`] derives secrets.
    const NODE_CONTEXT: &'static str = "icefield 2026 local token of a node";

    /// Generates a token with the system RNG.
    ///
    /// # Errors
    /// [`PkiError::NoRandomness`].
    pub fn generate() -> Result<Self, PkiError> {
        let mut secret = [0; 32];
        SystemRandom::new().fill(&mut secret).map_err(|_| PkiError::NoRandomness)?;
        Ok(Self { secret })
    }

    /// Returns the token for the agent of `node`, derived with BLAKE3. It gives no access to anything else: if another
    /// program listens at the agent's old address, it receives this token, and must not get access to the cluster by it.
    pub fn of_node(&self, node: &str) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key(Self::NODE_CONTEXT);
        hasher.update(&self.secret).update(node.as_bytes());
        Self { secret: *hasher.finalize().as_bytes() }
    }

    /// Returns the token as text, which is a secret.
    pub fn reveal(&self) -> String {
        format!("icefield-{}.{}", Self::PREFIX, text::encode(&self.secret))
    }
}

impl FromStr for LocalToken {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let expected = Self::PREFIX;
        let (start, secret) = text.trim().split_once('.').ok_or(InvalidToken::MissingPrefix { expected })?;
        if start.strip_prefix("icefield-") != Some(expected) {
            return Err(InvalidToken::MissingPrefix { expected });
        }
        text::decode(secret).map(|secret| Self { secret }).ok_or(InvalidToken::Corrupt)
    }
}

impl PartialEq for LocalToken {
    fn eq(&self, other: &Self) -> bool {
        // Hashes are compared in constant time, unlike arrays.
        blake3::Hash::from_bytes(self.secret) == blake3::Hash::from_bytes(other.secret)
    }
}

impl Eq for LocalToken {}

impl fmt::Debug for LocalToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LocalToken(..)")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn is_read_as_it_is_written_and_hidden_otherwise() {
        let token = LocalToken::generate().unwrap();
        assert_eq!(format!(" {}\n", token.reveal()).parse(), Ok(token.clone()));
        assert_ne!(token, LocalToken::generate().unwrap());
        assert_eq!(format!("{token:?}"), "LocalToken(..)");
    }

    #[test]
    fn each_node_has_a_token_of_its_own() {
        let token = LocalToken::generate().unwrap();
        assert_eq!(token.of_node("a"), token.of_node("a"));
        assert!(token.of_node("a") != token.of_node("b") && token.of_node("a") != token);
    }

    #[test]
    fn a_cut_token_is_told_from_one_of_another_kind() {
        let text = LocalToken::generate().unwrap().reveal();
        assert_eq!(text[..text.len() - 2].parse::<LocalToken>(), Err(InvalidToken::Corrupt));
        let foreign = "icefield-user.aaaa".parse::<LocalToken>();
        assert_eq!(foreign, Err(InvalidToken::MissingPrefix { expected: "local" }));
    }

    proptest! {
        #[test]
        fn any_text_is_an_error(text in "(icefield-local\\.)?\\PC{0,80}") {
            prop_assert!(text.parse::<LocalToken>().is_err());
        }
    }
}
