use std::path::Path;
use std::sync::Arc;

use icefield_cluster::state::VALIDITY;
use icefield_pki::{Bundle, CertificateAuthority, Chain, Identity, SigningRequest};
use icefield_raft::{DirectoryContents, DirectoryDisk, Disk};
use icefield_spec::{Name, Timestamp};

use super::SecurityError;
use crate::secrets::SecretStore;

/// The cluster's certificate authority, opened from the server's own directory. The server issues its own certificate with
/// it when no other server can or would.
pub(super) struct LocalCa {
    signer: CertificateAuthority,
    identity: Identity,
    /// The trusted CAs.
    pub(super) bundle: Bundle,
}

/// Reads the state from a server's directory while the server is not running.
pub(super) fn known(data: &Path) -> Result<DirectoryContents, SecurityError> {
    let none = |_| SecurityError::NoIdentity(data.to_owned());
    let disk: Arc<dyn Disk> = Arc::new(DirectoryDisk::open(data.to_owned()).map_err(|error| none(error.to_string()))?);
    icefield_raft::read_directory(&disk).map_err(|error| none(error.to_string()))
}

impl LocalCa {
    /// Opens the CA with the cluster key that was granted to this server. Its private key is in the directory, too.
    pub(super) fn open(known: &DirectoryContents, data: &Path, name: &Name) -> Result<Self, SecurityError> {
        if known.server != name.as_str() {
            let found = format!("server {}", known.server);
            return Err(SecurityError::Other { path: data.to_owned(), found, name: name.to_string() });
        }
        let trust = &known.state().trust;
        let vault = SecretStore::of(data, name.as_str());
        let vault = vault.map_err(|source| SecurityError::Io { path: data.to_owned(), source })?;
        let signer = vault.signer(known.state());
        let signer = signer.map_err(|source| SecurityError::Sealed { data: data.to_owned(), source })?;
        match (signer, trust.bundle.clone()) {
            (Some(signer), Some(bundle)) => Ok(Self { signer, identity: Identity::Server(name.clone()), bundle }),
            _ => Err(SecurityError::NoIdentity(data.to_owned())),
        }
    }

    /// Issues the server's certificate at `now`.
    pub(super) fn issue(&self, request: &SigningRequest, now: Timestamp) -> Result<Chain, SecurityError> {
        Ok(self.signer.issue(request, &self.identity, VALIDITY, now)?)
    }
}
