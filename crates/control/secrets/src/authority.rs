use icefield_pki::{CertificateAuthority, Fingerprint};

use super::{CaRecord, ClusterKey, Sealed, VaultError};

/// Returns the name under which a CA's key is sealed, so that it cannot be opened as anything else. It cannot
/// clash with a secret's name, because those have no spaces.
fn name(authority: Fingerprint) -> String {
    format!("authority {authority}")
}

impl ClusterKey {
    /// Seals a CA's private key.
    ///
    /// # Errors
    /// The system RNG failed.
    pub fn seal_ca(&self, authority: &CertificateAuthority) -> Result<CaRecord, VaultError> {
        let key = authority.key().as_bytes().to_vec().into();
        let sealed = self.seal(&name(authority.fingerprint()), &key)?;
        Ok(CaRecord { certificate: authority.certificate().clone(), key: sealed })
    }

    /// Decrypts a CA's private key.
    ///
    /// # Errors
    /// The key was sealed with another cluster key, or is corrupt.
    pub fn unseal_ca(&self, record: &CaRecord) -> Result<CertificateAuthority, VaultError> {
        let opened = self.open(&name(record.fingerprint()), &record.key)?;
        let key = opened.text().ok_or(VaultError::Corrupt)?.to_owned();
        CertificateAuthority::new(record.certificate.clone(), key).map_err(|_| VaultError::Corrupt)
    }

    /// Wraps the data key of a CA's private key with `next` instead.
    ///
    /// # Errors
    /// The same as for [`Self::open`].
    pub fn rewrap_ca(&self, record: &CaRecord, next: &Self) -> Result<Sealed, VaultError> {
        self.rewrap(&name(record.fingerprint()), &record.key, next)
    }
}
