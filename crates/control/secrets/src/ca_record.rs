use icefield_pki::{CaCertificate, Fingerprint};
use serde::{Deserialize, Serialize};

use super::Sealed;

/// A certificate authority in the state: its certificate, and its private key sealed with the cluster key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaRecord {
    /// The certificate.
    pub certificate: CaCertificate,
    /// The private key. Only servers that were granted the cluster key can open it.
    pub key: Sealed,
}

impl CaRecord {
    /// Returns the fingerprint of the CA certificate.
    pub fn fingerprint(&self) -> Fingerprint {
        self.certificate.fingerprint()
    }
}
