use std::fmt;

use data_encoding::HEXLOWER;
use icefield_api::SecretValue;
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{ClusterKey, KeyId, VaultError, random};

/// The one key that opens all backups of a cluster. It is created with the first cluster key, and outlives that key's rotations and restores.
#[derive(Clone)]
pub struct RecoveryKey(Zeroizing<[u8; 32]>);

/// The recovery key and the cluster key, each wrapped with the other: servers open the first, and a restore opens the second.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoveryEnvelope {
    /// The fingerprint of the recovery key.
    pub id: KeyId,
    recovery_key: String,
    cluster_key: String,
    /// The recovery keys that it has replaced, oldest first, wrapped with the cluster key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former: Vec<String>,
}

/// An error from restoring the secrets of a backup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// The backup has encrypted data, and no key was given.
    #[error(
        "the CA private key and the secrets ({0}) in the backup are encrypted; pass the file from `icefield cluster recovery-key` \
         with --key, or discard them with --without-secrets, which creates a new CA: every machine must then rejoin, the secrets must \
         be set again, and existing backups of volumes cannot be read"
    )]
    NoKey(usize),
    /// The key belongs to another cluster.
    #[error("wrong key: this backup needs the recovery key {0}")]
    OtherKey(KeyId),
    /// The file contains no key.
    #[error("the file does not contain a recovery key")]
    NotAKey,
    /// The key does not match its fingerprint.
    #[error("the recovery key is damaged or mistyped")]
    Mistyped,
    /// The cluster key cannot be opened, or sealed for the new server.
    #[error(transparent)]
    Vault(#[from] VaultError),
}

impl RecoveryKey {
    const PREFIX: &'static str = "icefield-recovery-key.";
    /// The associated data of the envelope. No secret has this name, because it has a space.
    const CONTEXT: &'static str = "recovery envelope";

    /// Generates a new key.
    ///
    /// # Errors
    /// The system RNG failed.
    pub fn generate() -> Result<Self, VaultError> {
        random().map(Self)
    }

    /// Reads a key from the text of its file.
    ///
    /// # Errors
    /// The text is not a key, or has a wrong character.
    pub fn parse(text: &str) -> Result<Self, RecoveryError> {
        let rest = text.trim().strip_prefix(Self::PREFIX).ok_or(RecoveryError::NotAKey)?;
        let (id, digits) = rest.split_once('.').ok_or(RecoveryError::Mistyped)?;
        let bytes = HEXLOWER.decode(digits.as_bytes()).map(Zeroizing::new).map_err(|_| RecoveryError::Mistyped)?;
        Self::from_bytes(&bytes).filter(|key| key.id().0 == id).ok_or(RecoveryError::Mistyped)
    }

    /// Returns the text of the key's file: a prefix, the fingerprint and the key, separated by dots.
    pub fn reveal(&self) -> Zeroizing<String> {
        let digits = Zeroizing::new(HEXLOWER.encode(&*self.0));
        Zeroizing::new(format!("{}{}.{}\n", Self::PREFIX, self.id(), *digits))
    }

    /// Returns the key's fingerprint, which is not secret.
    pub fn id(&self) -> KeyId {
        KeyId(HEXLOWER.encode(&self.derive("icefield-fingerprint", "")[..8]))
    }

    /// Derives the password of the restic repository with this ID: 64 hexadecimal digits.
    ///
    /// This must never change: existing backups depend on it, and docs/disaster-recovery.md does the same with OpenSSL.
    pub fn password(&self, repository: &str) -> SecretValue {
        HEXLOWER.encode(&*self.derive("icefield-restic", repository)).into_bytes().into()
    }

    /// Wraps this key and `cluster_key` with each other, and the `former` recovery keys with the latter.
    ///
    /// # Errors
    /// The system RNG failed.
    pub fn envelope(&self, cluster_key: &ClusterKey, former: &[Self]) -> Result<RecoveryEnvelope, VaultError> {
        Ok(RecoveryEnvelope {
            id: self.id(),
            recovery_key: cluster_key.wrap(Self::CONTEXT, &*self.0)?,
            cluster_key: self.wrapping_key().wrap(Self::CONTEXT, cluster_key.to_text().as_bytes())?,
            former: former.iter().map(|key| cluster_key.wrap(Self::CONTEXT, &*key.0)).collect::<Result<_, _>>()?,
        })
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Zeroizing::new).map(Self)
    }

    fn wrapping_key(&self) -> ClusterKey {
        ClusterKey::new(self.id(), self.derive("icefield-cluster-key", ""))
    }

    fn derive(&self, salt: &str, info: &str) -> Zeroizing<[u8; 32]> {
        let mut derived = Zeroizing::new([0; 32]);
        Salt::new(HKDF_SHA256, salt.as_bytes())
            .extract(&*self.0)
            .expand(&[info.as_bytes()], HKDF_SHA256)
            .and_then(|output| output.fill(&mut *derived))
            .expect("a SHA-256 hash has 32 bytes");
        derived
    }
}

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecoveryKey({})", self.id())
    }
}

impl RecoveryEnvelope {
    /// Returns the generation of the recovery key, which is the number of its rotations.
    pub const fn generation(&self) -> usize {
        self.former.len()
    }

    /// Opens the recovery key of a generation.
    ///
    /// # Errors
    /// The envelope was made for another cluster key, is corrupt, or is older than that generation.
    pub fn recovery_key(&self, cluster_key: &ClusterKey, generation: usize) -> Result<RecoveryKey, VaultError> {
        let wrapped =
            self.former.iter().chain([&self.recovery_key]).nth(generation).ok_or(VaultError::DecryptionFailed)?;
        RecoveryKey::from_bytes(&cluster_key.unwrap(RecoveryKey::CONTEXT, wrapped)?).ok_or(VaultError::Corrupt)
    }

    /// Opens the cluster key.
    ///
    /// # Errors
    /// The envelope was made for another recovery key, or is corrupt.
    pub fn cluster_key(&self, recovery_key: &RecoveryKey) -> Result<ClusterKey, RecoveryError> {
        if recovery_key.id() != self.id {
            return Err(RecoveryError::OtherKey(self.id.clone()));
        }
        let text = recovery_key.wrapping_key().unwrap(RecoveryKey::CONTEXT, &self.cluster_key)?;
        Ok(ClusterKey::from_text(str::from_utf8(&text).map_err(|_| VaultError::Corrupt)?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_those_that_openssl_derives() {
        let key = RecoveryKey::from_bytes(&[0x11; 32]).unwrap();
        let expected = "073c38a44274a509763ae3428a31c71779eae0a963651e2c258664dfb316c98c";
        assert_eq!(key.password("control-plane").text(), Some(expected));
        assert_ne!(key.password("other").text(), Some(expected));
    }

    #[test]
    fn any_mistyped_character_is_detected() {
        let key = RecoveryKey::generate().unwrap();
        let text = key.reveal();
        assert_eq!(RecoveryKey::parse(&text).unwrap().id(), key.id());
        for (position, character) in text.char_indices() {
            let mut mistyped = text.to_string();
            mistyped.replace_range(position..=position, if character == '0' { "1" } else { "0" });
            assert!(RecoveryKey::parse(&mistyped).is_err(), "{position}");
        }
    }

    #[test]
    fn each_key_of_an_envelope_opens_the_other() {
        let key = RecoveryKey::generate().unwrap();
        let cluster_key = ClusterKey::generate().unwrap();
        let former = RecoveryKey::generate().unwrap();
        let envelope = key.envelope(&cluster_key, std::slice::from_ref(&former)).unwrap();
        assert_eq!(envelope.recovery_key(&cluster_key, 0).unwrap().id(), former.id());
        assert_eq!(envelope.recovery_key(&cluster_key, envelope.generation()).unwrap().id(), key.id());
        assert_eq!(envelope.cluster_key(&key).unwrap().to_text(), cluster_key.to_text());
        assert!(envelope.recovery_key(&ClusterKey::generate().unwrap(), 1).is_err());
        let error = envelope.cluster_key(&former).unwrap_err();
        assert_eq!(error, RecoveryError::OtherKey(key.id()));
    }
}
