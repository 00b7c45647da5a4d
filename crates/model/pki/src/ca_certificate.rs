use std::fmt;

use icefield_spec::Timestamp;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use crate::{Fingerprint, PkiError};

/// The public part of a [`CertificateAuthority`](crate::CertificateAuthority): its self-signed certificate, serialised as PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CaCertificate {
    der: CertificateDer<'static>,
    /// The start and the end of its validity, in seconds since the Unix epoch.
    pub(crate) validity: [i64; 2],
    /// The public key, as an encoded EC point.
    pub(crate) public: Vec<u8>,
}

impl CaCertificate {
    /// Reads the PEM text of one certificate.
    ///
    /// # Errors
    /// The text contains no certificate, several, or one that is not a CA's.
    pub fn from_pem(text: &str) -> Result<Self, PkiError> {
        let unreadable = |reason| PkiError::unreadable("the certificate authority", reason);
        let mut certificates = crate::pem::read("the CA certificate", text)?;
        let (Some(der), true) = (certificates.pop(), certificates.is_empty()) else {
            return Err(unreadable("found more than one certificate"));
        };
        let (_, parsed) = X509Certificate::from_der(&der).map_err(|_| unreadable("not a certificate"))?;
        if !parsed.is_ca() {
            return Err(unreadable("not a CA certificate"));
        }
        if RootCertStore::empty().add(der.clone()).is_err() {
            return Err(unreadable("not a valid trust anchor"));
        }
        let validity = [parsed.validity().not_before.timestamp(), parsed.validity().not_after.timestamp()];
        let public = parsed.public_key().subject_public_key.data.to_vec();
        Ok(Self { validity, public, der })
    }

    /// Returns the certificate as PEM text.
    pub fn to_pem(&self) -> String {
        crate::pem::write([&self.der])
    }

    /// Returns the certificate.
    pub fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    /// Returns the fingerprint by which tokens name the CA.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.der)
    }

    /// Returns the expiry time of the CA certificate. Rotate the CA well before.
    pub fn expires(&self) -> Timestamp {
        Timestamp::from_millis(u64::try_from(self.validity[1]).unwrap_or(0).saturating_mul(1000))
    }
}

impl TryFrom<String> for CaCertificate {
    type Error = PkiError;

    fn try_from(text: String) -> Result<Self, PkiError> {
        Self::from_pem(&text)
    }
}

impl From<CaCertificate> for String {
    fn from(certificate: CaCertificate) -> Self {
        certificate.to_pem()
    }
}

impl fmt::Debug for CaCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CaCertificate({})", self.fingerprint())
    }
}
