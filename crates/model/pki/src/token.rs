//! Tokens, which give access to machines and users without a certificate.

mod hash;
mod id;
mod local;
mod text;

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use ring::rand::{SecureRandom, SystemRandom};

pub use self::hash::TokenHash;
pub use self::id::TokenId;
pub use self::local::LocalToken;
use crate::{Fingerprint, PkiError};

/// A token with which a machine joins a cluster: `icefield-join.…`.
pub type JoinToken = Token<Join>;
/// A token with which a user works with a cluster: `icefield-user.…`.
pub type UserToken = Token<User>;

/// A secret that gives its bearer access, together with the fingerprint of the cluster's CA.
///
/// Its text is `icefield-KIND.ID.SECRET.AUTHORITY.CHECK`, in letters and digits that are hard to confuse, in upper or lower case. The last
/// part distinguishes a truncated or mistyped token from an unknown one. The state stores the ID and the [`TokenHash`], which do not reveal
/// the secret. `Debug` and `Display` show only the ID.
pub struct Token<K> {
    id: TokenId,
    secret: [u8; 32],
    authority: Fingerprint,
    kind: PhantomData<fn() -> K>,
}

/// The purpose of a token: [`Join`] or [`User`].
pub trait TokenKind: private::Sealed {
    /// The kind's label in the encoded token.
    const PREFIX: &'static str;
    /// The context for deriving the hashes of secrets, so that tokens of different kinds have different hashes.
    const HASH_CONTEXT: &'static str;
}

/// The kind of a machine's join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Join {}
/// The kind of a user's token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum User {}

mod private {
    pub trait Sealed {}
    impl Sealed for super::Join {}
    impl Sealed for super::User {}
}

impl TokenKind for Join {
    const PREFIX: &'static str = "join";
    const HASH_CONTEXT: &'static str = "icefield 2026 join token secret";
}

impl TokenKind for User {
    const PREFIX: &'static str = "user";
    const HASH_CONTEXT: &'static str = "icefield 2026 user token secret";
}

/// An error from parsing a token. It never quotes the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    /// The input lacks the token prefix.
    #[error("invalid token: must start with icefield-{expected}.")]
    MissingPrefix {
        /// The expected kind.
        expected: &'static str,
    },
    /// The text is a token of another kind.
    #[error("expected a {expected} token, got a {found} token")]
    WrongKind {
        /// The kind of the token.
        found: &'static str,
        /// The expected kind.
        expected: &'static str,
    },
    /// The token is truncated or corrupt.
    #[error("the token is truncated or mistyped; copy the whole token again")]
    Corrupt,
}

impl<K: TokenKind> Token<K> {
    /// Generates a token for the cluster of this CA, from the system's random numbers.
    ///
    /// # Errors
    /// [`PkiError::NoRandomness`].
    pub fn generate(authority: Fingerprint) -> Result<Self, PkiError> {
        let mut id = [0; TokenId::LEN];
        let mut secret = [0; 32];
        let random = SystemRandom::new();
        random.fill(&mut id).and_then(|()| random.fill(&mut secret)).map_err(|_| PkiError::NoRandomness)?;
        Ok(Self::new(TokenId::from_bytes(id), secret, authority))
    }

    fn new(id: TokenId, secret: [u8; 32], authority: Fingerprint) -> Self {
        Self { id, secret, authority, kind: PhantomData }
    }

    /// Returns the ID under which the state stores the token. It is not a secret.
    pub fn id(&self) -> TokenId {
        self.id
    }

    /// Returns the fingerprint of the cluster's CA.
    pub fn authority(&self) -> Fingerprint {
        self.authority
    }

    /// Returns the hash of the secret, for the state. Tokens with another ID or of another kind never have the same hash.
    pub fn hash(&self) -> TokenHash {
        TokenHash::of(K::HASH_CONTEXT, self.id, &self.secret)
    }

    /// Returns true if `hash` belongs to this token. The comparison takes constant time.
    pub fn verify(&self, hash: &TokenHash) -> bool {
        self.hash() == *hash
    }

    /// Returns the whole token as text. It is a secret, to be shown only once and only to its owner.
    pub fn reveal(&self) -> String {
        text::write(K::PREFIX, self.id.as_bytes(), &self.secret, self.authority.as_bytes())
    }
}

impl<K: TokenKind> FromStr for Token<K> {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let (id, secret, authority) = text::read(K::PREFIX, text.trim())?;
        Ok(Self::new(TokenId::from_bytes(id), secret, Fingerprint::from_bytes(authority)))
    }
}

impl<K> Clone for Token<K> {
    fn clone(&self) -> Self {
        Self { id: self.id, secret: self.secret, authority: self.authority, kind: PhantomData }
    }
}

impl<K: TokenKind> fmt::Display for Token<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "icefield-{}.{}.…", K::PREFIX, self.id)
    }
}

impl<K: TokenKind> fmt::Debug for Token<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn join() -> JoinToken {
        Token::new(TokenId::from_bytes([1, 2, 3, 4, 5]), [7; 32], Fingerprint::from_bytes([9; 32]))
    }

    #[test]
    fn is_read_as_it_is_written_in_either_case_and_with_space_around() {
        let text = join().reveal();
        assert!(text.starts_with("icefield-join.aebagbaf."), "{text}");
        for text in [text.clone(), text.to_uppercase(), format!(" {text}\n")] {
            let read: JoinToken = text.parse().unwrap();
            assert_eq!((read.id(), read.authority(), read.hash()), (join().id(), join().authority(), join().hash()));
        }
    }

    #[test]
    fn says_which_kind_it_is() {
        let found = join().reveal().parse::<UserToken>().unwrap_err();
        assert_eq!(found.to_string(), "expected a user token, got a join token");
        let foreign = "K10f3a::server:1234".parse::<UserToken>().unwrap_err();
        assert_eq!(foreign, InvalidToken::MissingPrefix { expected: "user" });
    }

    #[test]
    fn a_cut_token_is_damaged_and_not_unknown() {
        let text = join().reveal();
        for len in "icefield-join.".len()..text.len() {
            assert_eq!(text[..len].parse::<JoinToken>().unwrap_err(), InvalidToken::Corrupt, "{len}");
        }
    }

    #[test]
    fn only_its_own_hash_verifies() {
        let hash = join().hash();
        assert!(join().verify(&hash));
        let secret = Token::<Join>::new(join().id(), [8; 32], join().authority());
        let id = Token::<Join>::new(TokenId::from_bytes([0; 5]), [7; 32], join().authority());
        let kind = Token::<User>::new(join().id(), [7; 32], join().authority());
        assert!(!secret.verify(&hash) && !id.verify(&hash) && !kind.verify(&hash));
    }

    #[test]
    fn two_are_never_the_same() {
        let authority = join().authority();
        let one = JoinToken::generate(authority).unwrap();
        let two = JoinToken::generate(authority).unwrap();
        assert!(one.id() != two.id() && !one.verify(&two.hash()));
    }

    #[test]
    fn shows_its_secret_only_when_asked_to() {
        assert_eq!(format!("{0} {0:?}", join()), "icefield-join.aebagbaf.… icefield-join.aebagbaf.…");
    }

    proptest! {
        #[test]
        fn a_mistyped_token_is_damaged(at in 14usize..137, with in "[a-z0-9.A-Z-]") {
            let mut text = join().reveal();
            prop_assert_eq!(text.len(), 137);
            let same = text[at..=at].eq_ignore_ascii_case(&with);
            text.replace_range(at..=at, &with);
            let read = text.parse::<JoinToken>();
            prop_assert_eq!(read.err(), if same { None } else { Some(InvalidToken::Corrupt) });
        }

        #[test]
        fn any_text_is_an_error(text in "(icefield-(join|user)\\.)?\\PC{0,200}") {
            prop_assert!(text.parse::<JoinToken>().is_err());
        }
    }
}
