use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64;
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};

/// A signature of a path's fingerprint, written `NAME:BASE64`. The name tells which key to check it with; it proves
/// nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signature {
    name: String,
    bytes: [u8; 64],
}

/// A key that checks signatures, written `NAME:BASE64` as in Nix's `trusted-public-keys`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicKey {
    name: String,
    bytes: [u8; 32],
}

/// A key that signs paths.
pub struct SecretKey {
    name: String,
    pair: Ed25519KeyPair,
}

/// An error parsing or generating a key or signature.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    /// The name is missing or invalid.
    #[error("invalid {0}: expected NAME:BASE64, with no spaces in the name")]
    Name(&'static str),
    /// The name is not followed by the right number of bytes in base 64.
    #[error("invalid {what} {name:?}: expected {bytes} base64-encoded bytes after the name")]
    Bytes {
        /// The kind of key or signature.
        what: &'static str,
        /// The key name, before the colon.
        name: String,
        /// The required number of bytes.
        bytes: usize,
    },
    /// The system random number generator fails.
    #[error("cannot generate a key: the system random number generator failed")]
    Random,
}

fn read<const N: usize>(what: &'static str, text: &str) -> Result<(String, [u8; N]), InvalidKey> {
    let (name, base64) = text.trim().split_once(':').ok_or(InvalidKey::Name(what))?;
    check_name(what, name)?;
    let bytes = BASE64.decode(base64.as_bytes()).ok().and_then(|bytes| bytes.try_into().ok());
    let bytes = bytes.ok_or_else(|| InvalidKey::Bytes { what, name: name.to_owned(), bytes: N })?;
    Ok((name.to_owned(), bytes))
}

fn check_name(what: &'static str, name: &str) -> Result<(), InvalidKey> {
    let fits =
        (1..=255).contains(&name.len()) && name.bytes().all(|letter| letter.is_ascii_graphic() && letter != b':');
    if fits { Ok(()) } else { Err(InvalidKey::Name(what)) }
}

impl Signature {
    /// Returns the name of the key that the signature claims to be from.
    pub fn key(&self) -> &str {
        &self.name
    }
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, BASE64.encode(&self.bytes))
    }
}

impl FromStr for Signature {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        let (name, bytes) = read("signature", text)?;
        Ok(Self { name, bytes })
    }
}

impl PublicKey {
    /// Returns the key's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Verifies `signature` over `message`.
    pub fn verifies(&self, message: &str, signature: &Signature) -> bool {
        self.name == signature.name
            && UnparsedPublicKey::new(&ED25519, &self.bytes).verify(message.as_bytes(), &signature.bytes).is_ok()
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, BASE64.encode(&self.bytes))
    }
}

impl FromStr for PublicKey {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        let (name, bytes) = read("public key", text)?;
        Ok(Self { name, bytes })
    }
}

impl SecretKey {
    /// Generates a new key.
    ///
    /// # Errors
    /// The name is invalid, for example because it has spaces or colons, or the system random number generator fails.
    pub fn generate(name: &str) -> Result<Self, InvalidKey> {
        check_name("secret key", name)?;
        let mut seed = [0; 32];
        SystemRandom::new().fill(&mut seed).map_err(|_| InvalidKey::Random)?;
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| InvalidKey::Random)?;
        Ok(Self { name: name.to_owned(), pair })
    }

    /// Returns the public key that checks signatures of this one.
    pub fn public(&self) -> PublicKey {
        PublicKey { name: self.name.clone(), bytes: self.public_bytes() }
    }

    /// Signs `message`.
    pub fn sign(&self, message: &str) -> Signature {
        let mut bytes = [0; 64];
        bytes.copy_from_slice(self.pair.sign(message.as_bytes()).as_ref());
        Signature { name: self.name.clone(), bytes }
    }

    fn public_bytes(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(self.pair.public_key().as_ref());
        bytes
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretKey").field("name", &self.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_signs_what_its_public_half_verifies() {
        let secret = SecretKey::generate("shop-1").unwrap();
        let public: PublicKey = secret.public().to_string().parse().unwrap();
        let signature: Signature = secret.sign("one").to_string().parse().unwrap();
        assert!(public.verifies("one", &signature));
        assert!(!public.verifies("two", &signature));
        assert!(!SecretKey::generate("shop-1").unwrap().public().verifies("one", &signature));
        let other_name = PublicKey { name: "shop-2".into(), ..public };
        assert!(!other_name.verifies("one", &signature));
    }

    #[test]
    fn malformed_keys_are_rejected() {
        let text = SecretKey::generate("k").unwrap().public().to_string();
        for text in ["", "k", "k:", ":AAAA", "k k:AAAA", &text[..text.len() - 4], &text.replace("k:", "k:A")] {
            assert!(text.parse::<PublicKey>().is_err(), "{text}");
        }
    }
}
