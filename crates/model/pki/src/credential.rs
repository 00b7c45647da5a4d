use std::fmt;
use std::sync::Arc;

use icefield_spec::{Millis, Timestamp};
use rustls::sign::CertifiedKey;

use crate::tls::provider;
use crate::{CertificateAuthority, Chain, Identity, KeyPair, PkiError, SigningRequest};

/// The credential of a process: a [`Chain`], and the private key of its first certificate. Cloning is cheap.
#[derive(Clone)]
pub struct Credential {
    chain: Arc<Chain>,
    key: Arc<KeyPair>,
    certified_key: Arc<CertifiedKey>,
}

impl Credential {
    /// Combines an issued chain with the key that it was issued for.
    ///
    /// # Errors
    /// [`PkiError::ForeignKey`], if the chain was issued for another key.
    pub fn new(chain: Chain, key: KeyPair) -> Result<Self, PkiError> {
        let certified_key = CertifiedKey::from_der(chain.certificates().to_vec(), key.to_der(), &provider());
        let certified_key = certified_key.map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => PkiError::ForeignKey,
            other => PkiError::unreadable("the credential", other),
        })?;
        Ok(Self { chain: chain.into(), key: key.into(), certified_key: certified_key.into() })
    }

    /// Creates a renewal CSR for the same key.
    ///
    /// # Errors
    /// [`PkiError::Unwritable`], if signing fails.
    pub fn request(&self) -> Result<SigningRequest, PkiError> {
        self.key.request()
    }

    /// Returns the credential with the same key and another certificate for it.
    ///
    /// # Errors
    /// [`PkiError::ForeignKey`], if the certificate was issued for another key.
    pub fn renewed(&self, chain: Chain) -> Result<Self, PkiError> {
        Self::new(chain, KeyPair::from_pem(&self.key.to_pem())?)
    }

    /// Reads a credential from the text that [`to_pem`](Self::to_pem) returns.
    ///
    /// # Errors
    /// The chain or the key is missing or corrupt, or they do not belong together.
    pub fn from_pem(text: &str) -> Result<Self, PkiError> {
        Self::new(Chain::from_pem(text)?, KeyPair::from_pem(text)?)
    }

    /// Returns the chain and the key as one PEM text. It is a secret, for a file that only its owner can read.
    pub fn to_pem(&self) -> String {
        self.chain.to_pem() + &self.key.to_pem()
    }

    /// Returns the certificate and its CA's.
    pub fn chain(&self) -> &Chain {
        &self.chain
    }

    /// Returns the identity of this process.
    pub fn identity(&self) -> &Identity {
        self.chain.identity()
    }

    /// Returns the time when the certificate expires.
    pub fn expires(&self) -> Timestamp {
        self.chain.expires()
    }

    /// Returns true if the certificate's validity period contains `now`.
    pub fn is_valid_at(&self, now: Timestamp) -> bool {
        (self.chain.starts()..self.expires()).contains(&now)
    }

    /// Returns the time at which to ask for the next certificate: around half of
    /// the validity after the issue. `jitter`, from 0 to 1, spreads that from 45 % to 55 %, so that machines whose
    /// certificates were issued together do not renew them together.
    pub fn renew_at(&self, jitter: f64) -> Timestamp {
        let issued = (self.chain.starts() + CertificateAuthority::BACKDATE.into()).min(self.expires());
        let life = (self.expires() - issued).get() as f64;
        issued + Millis::new((life * (0.45 + 0.1 * jitter.clamp(0.0, 1.0))) as u64)
    }

    pub(crate) fn certified_key(&self) -> Arc<CertifiedKey> {
        self.certified_key.clone()
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("chain", &self.chain).finish_non_exhaustive()
    }
}
