use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use crate::{Identity, InvalidIdentity, KeyPin, Revocations};

/// The rules for rejecting valid certificates. A CA's signature alone does not show that a machine still belongs to the cluster, or that it
/// is the one that the certificate names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerPolicy {
    /// The revoked certificates.
    pub revoked: Revocations,
    /// The keys of the machines; an empty list for a machine whose key is not known. A certificate for another key in a machine's name is
    /// rejected, even if the CA's own key has signed it.
    pub keys: Arc<BTreeMap<Identity, Vec<KeyPin>>>,
    /// True if `keys` contains every server of the cluster, so that certificates of other servers are rejected.
    pub has_all_servers: bool,
}

/// A [`PeerPolicy`] that may change while TLS configurations use it. Each handshake uses the current one. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct SharedPolicy(Arc<RwLock<PeerPolicy>>);

impl SharedPolicy {
    /// Replaces the policy.
    pub fn set(&self, policy: PeerPolicy) {
        *self.0.write() = policy;
    }

    /// Returns the current policy.
    pub fn get(&self) -> PeerPolicy {
        self.0.read().clone()
    }
}

/// The reason why a valid certificate is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerRejected {
    /// The certificate names no identity.
    #[error(transparent)]
    Identity(#[from] InvalidIdentity),
    /// The machine was removed from the cluster, or another one has replaced it.
    #[error("the certificate of {0} was revoked: that machine was removed from the cluster or replaced")]
    Revoked(Identity),
    /// The certificate is for another key than the machine's.
    #[error("the certificate for {0} does not match that machine's pinned key: it may be forged")]
    OtherKey(Identity),
    /// The cluster has no such server.
    #[error("the certificate is for {0}, which is not in the cluster: it may be forged")]
    Unknown(Identity),
}

impl PeerPolicy {
    /// Checks the first certificate of a chain that TLS has verified, and returns the identity that it names.
    ///
    /// # Errors
    /// The certificate is rejected.
    pub fn check(&self, certificate: &CertificateDer<'_>) -> Result<Identity, PeerRejected> {
        let identity = Identity::of(certificate)?;
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| InvalidIdentity::NOT_A_CERTIFICATE)?;
        if self.revoked.contains(&identity, crate::chain::starts(&parsed)) {
            return Err(PeerRejected::Revoked(identity));
        }
        match self.keys.get(&identity) {
            Some(known) if !known.is_empty() && !known.contains(&KeyPin::of(&parsed)) => {
                Err(PeerRejected::OtherKey(identity))
            }
            None if self.has_all_servers && matches!(identity, Identity::Server(_)) => {
                Err(PeerRejected::Unknown(identity))
            }
            _ => Ok(identity),
        }
    }
}
