use std::fmt;

use icefield_spec::Timestamp;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::time::ASN1Time;

use crate::{Fingerprint, Identity, KeyPin, PkiError};

/// A leaf certificate, followed by its issuing CA's. It is serialised as PEM.
///
/// The CA's certificate is sent in each handshake, so that a machine that knows only its [`Fingerprint`] can verify the first one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Chain {
    certificates: Vec<CertificateDer<'static>>,
    identity: Identity,
    starts: Timestamp,
    expires: Timestamp,
    key: KeyPin,
}

impl Chain {
    /// Reads a chain from PEM text: the certificate, then its CA's.
    ///
    /// # Errors
    /// The text is no such chain, or its first certificate names no identity. Signatures are not checked here, but by
    /// the peer that receives the chain.
    pub fn from_pem(text: &str) -> Result<Self, PkiError> {
        Self::new(crate::pem::read("the certificate chain", text)?)
    }

    /// Creates a chain from the certificates that a peer has sent in a handshake. TLS must have verified them.
    ///
    /// # Errors
    /// The CA's certificate is missing or has not signed the first one, or the first one names no identity.
    pub fn of_peer(certificates: &[CertificateDer<'_>]) -> Result<Self, PkiError> {
        let chain = Self::new(certificates.iter().map(|one| one.clone().into_owned()).collect())?;
        // TLS accepts the signature of any trusted CA, whichever one the peer has sent.
        let parsed = |at: usize| Some(X509Certificate::from_der(&chain.certificates[at]).ok()?.1);
        let is_issued = |(leaf, authority): (X509Certificate<'_>, X509Certificate<'_>)| {
            leaf.verify_signature(Some(authority.public_key())).is_ok()
        };
        if !parsed(0).zip(parsed(1)).is_some_and(is_issued) {
            return Err(PkiError::unreadable("the certificate chain", "the leaf was not issued by the chain's CA"));
        }
        Ok(chain)
    }

    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, PkiError> {
        let unreadable = |reason: String| PkiError::unreadable("the certificate chain", reason);
        let [leaf, _authority] = certificates.as_slice() else {
            return Err(unreadable(format!("expected two certificates (leaf and CA), found {}", certificates.len())));
        };
        let identity = Identity::of(leaf).map_err(|error| unreadable(error.to_string()))?;
        let (_, parsed) = X509Certificate::from_der(leaf).map_err(|error| unreadable(error.to_string()))?;
        let starts = starts(&parsed);
        let expires = timestamp(parsed.validity().not_after);
        Ok(Self { identity, starts, expires, key: KeyPin::of(&parsed), certificates })
    }

    /// Returns both certificates as PEM text.
    pub fn to_pem(&self) -> String {
        crate::pem::write(&self.certificates)
    }

    /// Returns the certificates, leaf first.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// Returns the identity that the first certificate names.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the fingerprint of the first certificate.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.certificates[0])
    }

    /// Returns the fingerprint of the CA's certificate in the chain.
    pub fn authority(&self) -> Fingerprint {
        Fingerprint::of(&self.certificates[1])
    }

    /// Returns the time from which the certificate is valid.
    pub fn starts(&self) -> Timestamp {
        self.starts
    }

    /// Returns the time when the certificate expires.
    pub fn expires(&self) -> Timestamp {
        self.expires
    }

    /// Returns the pin of the key that the first certificate was issued for.
    pub fn key(&self) -> KeyPin {
        self.key
    }
}

/// Returns the time from which a certificate is valid.
pub(crate) fn starts(certificate: &X509Certificate<'_>) -> Timestamp {
    timestamp(certificate.validity().not_before)
}

fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp::from_millis(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1000))
}

impl TryFrom<String> for Chain {
    type Error = PkiError;

    fn try_from(text: String) -> Result<Self, PkiError> {
        Self::from_pem(&text)
    }
}

impl From<Chain> for String {
    fn from(chain: Chain) -> Self {
        chain.to_pem()
    }
}

impl fmt::Debug for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Chain")
            .field("identity", &self.identity)
            .field("authority", &self.authority())
            .field("expires", &self.expires)
            .finish()
    }
}
