use std::collections::BTreeMap;

use icefield_cluster::State;
use icefield_pki::{CertificateAuthority, Fingerprint};
use icefield_secrets::{ClusterKey, Sealed, VaultError};

use super::SecretStore;

/// Wraps the data keys of the CAs' private keys in `state` with `next` instead of `key`.
pub(super) fn rewrap_cas(
    key: &ClusterKey,
    state: &State,
    next: &ClusterKey,
) -> Result<BTreeMap<Fingerprint, Sealed>, VaultError> {
    let mut all = BTreeMap::new();
    for record in &state.trust.authorities {
        all.insert(record.fingerprint(), key.rewrap_ca(record, next)?);
    }
    Ok(all)
}

impl SecretStore {
    /// Opens the CA that issues certificates; `None` in a cluster without certificates.
    ///
    /// # Errors
    /// This server was not granted the cluster key yet, or no server has the key any more that the CA's key is sealed with.
    pub(crate) fn signer(&self, state: &State) -> Result<Option<CertificateAuthority>, VaultError> {
        let Some(record) = state.trust.signer() else { return Ok(None) };
        let key = self.cluster_key(state)?.filter(|key| *key.id() == record.key.key).ok_or(VaultError::Lost)?;
        key.unseal_ca(record).map(Some)
    }
}
