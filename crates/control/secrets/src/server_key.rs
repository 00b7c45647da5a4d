use std::fmt;
use std::str::FromStr;

use crypto_box::aead::OsRng;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroizing;

use super::{VaultError, decode, encode};

/// The private key with which one server opens its copy of the cluster key. It is in the server's directory and nowhere else.
#[derive(Clone)]
pub struct ServerKey(crypto_box::SecretKey);

/// The public key with which the cluster key is sealed for one server.
#[derive(Clone, PartialEq, Eq)]
pub struct PublicKey(crypto_box::PublicKey);

/// The cluster key, sealed for one server (an anonymous box: X25519, XSalsa20-Poly1305), in base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SealedClusterKey(String);

impl ServerKey {
    /// Generates a new key.
    pub fn generate() -> Self {
        Self(crypto_box::SecretKey::generate(&mut OsRng))
    }

    /// Returns the public key.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.public_key())
    }

    pub(super) fn open(&self, granted: &SealedClusterKey) -> Result<Zeroizing<Vec<u8>>, VaultError> {
        self.0.unseal(&decode(&granted.0)?).map(Zeroizing::new).map_err(|_| VaultError::DecryptionFailed)
    }

    /// Returns the text of the key's file.
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{}\n", encode(&*Zeroizing::new(self.0.to_bytes()))))
    }

    /// Reads a key from the text of its file.
    ///
    /// # Errors
    /// The text is not a key.
    pub fn from_text(text: &str) -> Result<Self, VaultError> {
        let bytes = decode(text.trim())?;
        crypto_box::SecretKey::from_slice(&bytes).map(Self).map_err(|_| VaultError::Corrupt)
    }
}

impl fmt::Debug for ServerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ServerKey({:?})", self.public())
    }
}

impl PublicKey {
    pub(super) fn seal(&self, content: &[u8]) -> Result<SealedClusterKey, VaultError> {
        let sealed = self.0.seal(&mut OsRng, content).map_err(|_| VaultError::NoRandomness)?;
        Ok(SealedClusterKey(encode(&sealed)))
    }
}

impl SealedClusterKey {
    /// Returns the base64 ciphertext.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Wraps a received ciphertext. It is not validated until it is decrypted.
    pub fn from_text(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&encode(self.0.as_bytes()))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for PublicKey {
    type Err = VaultError;

    fn from_str(text: &str) -> Result<Self, VaultError> {
        crypto_box::PublicKey::from_slice(&decode(text)?).map(Self).map_err(|_| VaultError::Corrupt)
    }
}

impl Serialize for PublicKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_public_key_travels() {
        let public = ServerKey::generate().public();
        assert_eq!(serde_json::from_str::<PublicKey>(&serde_json::to_string(&public).unwrap()).unwrap(), public);
        for junk in ["\"\"", "\"AAAA\"", "\"?\""] {
            assert!(serde_json::from_str::<PublicKey>(junk).is_err());
        }
    }
}
