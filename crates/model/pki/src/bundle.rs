use std::fmt;
use std::sync::Arc;

use icefield_spec::Revision;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use crate::{CaCertificate, CertificateAuthority, Fingerprint, PkiError};

/// The certificates of the trusted CAs: one, or two while one replaces the other. They are serialised as PEM text.
///
/// A bundle is never empty. The order in which CAs are added makes no difference. Cloning is cheap.
#[derive(Clone)]
pub struct Bundle {
    /// Sorted by fingerprint, each once.
    certificates: Arc<[CertificateDer<'static>]>,
    roots: Arc<RootCertStore>,
}

impl Bundle {
    /// Reads a bundle from PEM text.
    ///
    /// # Errors
    /// The text contains no certificate, or one that is not a CA's.
    pub fn from_pem(text: &str) -> Result<Self, PkiError> {
        Self::new(crate::pem::read("the trust bundle", text)?)
    }

    fn new(mut certificates: Vec<CertificateDer<'static>>) -> Result<Self, PkiError> {
        if certificates.is_empty() {
            return Err(PkiError::EmptyBundle);
        }
        certificates.sort_by_key(Fingerprint::of);
        certificates.dedup();
        let unreadable = |reason| PkiError::unreadable("the trust bundle", reason);
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            let parsed = X509Certificate::from_der(certificate);
            if !parsed.is_ok_and(|(rest, parsed)| rest.is_empty() && parsed.is_ca()) {
                return Err(unreadable("the bundle contains a non-CA certificate"));
            }
            roots.add(certificate.clone()).map_err(|_| unreadable("the bundle contains an invalid trust anchor"))?;
        }
        Ok(Self { certificates: certificates.into(), roots: roots.into() })
    }

    /// Returns the certificates as PEM text.
    pub fn to_pem(&self) -> String {
        crate::pem::write(self.certificates.iter())
    }

    /// Returns a bundle with the CAs of both, as at the start of a rotation.
    pub fn with(&self, other: &Bundle) -> Self {
        let both = self.certificates.iter().chain(other.certificates.iter()).cloned();
        Self::new(both.collect()).expect("certificates from a bundle are valid")
    }

    /// Returns the bundle without one CA, as at the end of a rotation. If the CA is not in it, nothing changes.
    ///
    /// # Errors
    /// [`PkiError::EmptyBundle`], if it was the only CA.
    pub fn without(&self, authority: Fingerprint) -> Result<Self, PkiError> {
        Self::new(self.certificates.iter().filter(|one| Fingerprint::of(one) != authority).cloned().collect())
    }

    /// Returns true if the bundle contains this CA. A machine that joins must find the CA of its token in
    /// the bundle that it receives.
    pub fn contains(&self, authority: Fingerprint) -> bool {
        self.authorities().any(|one| one == authority)
    }

    /// Returns the fingerprints of the CAs, in ascending order.
    pub fn authorities(&self) -> impl Iterator<Item = Fingerprint> {
        self.certificates.iter().map(Fingerprint::of)
    }

    /// Returns the hash of the content. Only equal bundles have equal hashes.
    pub fn revision(&self) -> Revision {
        Revision::of(self)
    }

    pub(crate) fn roots(&self) -> Arc<RootCertStore> {
        self.roots.clone()
    }
}

impl From<&CaCertificate> for Bundle {
    fn from(certificate: &CaCertificate) -> Self {
        Self::new(vec![certificate.der().clone()]).expect("validated when the certificate was parsed")
    }
}

impl From<&CertificateAuthority> for Bundle {
    fn from(authority: &CertificateAuthority) -> Self {
        authority.certificate().into()
    }
}

impl PartialEq for Bundle {
    fn eq(&self, other: &Self) -> bool {
        self.certificates == other.certificates
    }
}

impl Eq for Bundle {}

impl Serialize for Bundle {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_pem())
    }
}

impl<'de> Deserialize<'de> for Bundle {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        Self::from_pem(&text).map_err(serde::de::Error::custom)
    }
}

impl fmt::Debug for Bundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Bundle ")?;
        f.debug_list().entries(self.authorities()).finish()
    }
}
