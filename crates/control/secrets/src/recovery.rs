use zeroize::Zeroizing;

use super::{ClusterKey, SealedClusterKey, ServerKey, VaultError};

/// The cluster key as of a backup. It opens the backup's secrets on another machine, and is stored in a file that must
/// be kept apart from the backup.
#[derive(Debug, Clone)]
pub struct RecoveryKey(ClusterKey);

/// An error from restoring the secrets of a backup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// The backup has encrypted data, and no key was given.
    #[error(
        "the CA private key and the secrets ({0}) in the backup are encrypted; pass the file from `icefield cluster backup \
         --key-out` with --key, or discard them with --without-secrets, which creates a new CA: every machine must then rejoin, and \
         the secrets must be set again"
    )]
    NoKey(usize),
    /// The key belongs to another backup.
    #[error("wrong key: this backup was encrypted with key {0}")]
    OtherKey(String),
    /// The file contains no key.
    #[error("the file does not contain a backup key")]
    NotAKey,
    /// The key cannot be sealed for the new server.
    #[error(transparent)]
    Vault(#[from] VaultError),
}

impl RecoveryKey {
    const PREFIX: &'static str = "icefield-backup-key.";

    /// Opens the key that a server has sealed for `recipient`.
    ///
    /// # Errors
    /// It was sealed for somebody else, or is corrupt.
    pub fn unseal(recipient: &ServerKey, sealed: &str) -> Result<Self, VaultError> {
        ClusterKey::granted(recipient, &SealedClusterKey::from_text(sealed)).map(Self)
    }

    /// Reads a key from the text of its file.
    ///
    /// # Errors
    /// The text is not a key.
    pub fn parse(text: &str) -> Result<Self, RecoveryError> {
        let key = text.trim().strip_prefix(Self::PREFIX).ok_or(RecoveryError::NotAKey)?;
        ClusterKey::from_text(key).map(Self).map_err(|_| RecoveryError::NotAKey)
    }

    /// Returns the cluster key.
    pub fn cluster_key(&self) -> &ClusterKey {
        &self.0
    }

    /// Returns the text of the key's file. Anyone who has it and the backup can read the secrets.
    pub fn reveal(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{}{}\n", Self::PREFIX, &*self.0.to_text()))
    }
}
