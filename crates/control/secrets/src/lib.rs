//! Envelope encryption ("sealing") of secrets. Raft logs and snapshots contain only ciphertext, which cannot be decrypted from them alone.
//!
//! ```text
//! value ──data key──▶ sealed value      a key of its own for each version
//!            └──cluster key──▶ wrapped data key
//!                   └──each server's public key──▶ granted key
//! ```
//!
//! The private keys of the certificate authorities are sealed like values.
//!
//! Everything on the right side is in the replicated state. A server's private key is in a file of its own in the
//! server's directory, and never in the log, a snapshot or a backup.
//!
//! This crate has no file, network or cluster state access. Sealing uses randomness, so it must never happen while a command is applied,
//! which has to be deterministic.
//!
//! - `cluster_key` seals and opens values, and `authority` the private keys of CAs.
//! - `server_key` seals the cluster key for one server.
//! - `recovery` is the key that opens backups: it wraps the cluster key, and derives the passwords of repositories.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod authority;
mod ca_record;
mod cluster_key;
mod recovery;
mod server_key;

pub use ca_record::CaRecord;
pub use cluster_key::{ClusterKey, KeyId, Sealed};
pub use recovery::{RecoveryEnvelope, RecoveryError, RecoveryKey};
pub use server_key::{PublicKey, SealedClusterKey, ServerKey};

use zeroize::Zeroizing;

/// An encryption or decryption error. It reveals nothing about the plaintext.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum VaultError {
    /// The key is wrong, or the ciphertext was modified.
    #[error("decryption failed: wrong key or modified ciphertext")]
    DecryptionFailed,
    /// No server has the encryption key any more.
    #[error("no server has the encryption key any more")]
    Lost,
    /// A key or a ciphertext is malformed.
    #[error("the data is corrupt")]
    Corrupt,
    /// The system RNG failed.
    #[error("the system random number generator failed")]
    NoRandomness,
}

/// Generates the value of a secret: 128 random bits as 32 hexadecimal digits, which need no escaping in URLs, shells or SQL.
///
/// # Errors
/// The system RNG failed.
pub fn generate_value() -> Result<icefield_api::SecretValue, VaultError> {
    Ok(data_encoding::HEXLOWER.encode(&*random::<16>()?).into_bytes().into())
}

fn random<const N: usize>() -> Result<Zeroizing<[u8; N]>, VaultError> {
    use ring::rand::SecureRandom;
    let mut bytes = Zeroizing::new([0; N]);
    ring::rand::SystemRandom::new().fill(&mut *bytes).map_err(|_| VaultError::NoRandomness)?;
    Ok(bytes)
}

fn decode(text: &str) -> Result<Zeroizing<Vec<u8>>, VaultError> {
    data_encoding::BASE64.decode(text.as_bytes()).map(Zeroizing::new).map_err(|_| VaultError::Corrupt)
}

fn encode(bytes: &[u8]) -> String {
    data_encoding::BASE64.encode(bytes)
}
