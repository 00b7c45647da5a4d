//! The certificates with which gateways serve websites. They come from users or public CAs, not from the cluster's own CA.

use std::sync::Arc;

use icefield_spec::{Millis, Timestamp};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

/// A certificate chain with its private key.
#[derive(Debug)]
pub struct SiteCertificate {
    /// The chain and the key, for rustls.
    pub key: Arc<CertifiedKey>,
    /// The DNS names of the leaf certificate, in lower case.
    pub names: Vec<String>,
    /// The issuer's organization and common name.
    pub issuer: String,
    /// The start of the certificate's validity period.
    pub not_before: Timestamp,
    /// The end of the certificate's validity period.
    pub not_after: Timestamp,
}

/// An error from loading a site certificate. It never quotes the input, which may contain a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SiteCertificateError {
    /// The text has no certificate.
    #[error("no PEM certificate found")]
    NoCertificate,
    /// The text has no private key.
    #[error("no PEM private key found")]
    NoKey,
    /// The key and the certificate do not match.
    #[error("the private key does not match the first certificate")]
    OtherKey,
    /// The certificate has expired.
    #[error("the certificate has expired")]
    Expired,
    /// The certificate is not valid yet.
    #[error("the certificate is not valid yet")]
    NotYetValid,
}

impl SiteCertificate {
    /// Reads a chain and its private key, in any order.
    ///
    /// # Errors
    /// One of both is missing, or they do not match.
    pub fn from_pem(pem: &str) -> Result<Self, SiteCertificateError> {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok).collect();
        let leaf = chain.first().and_then(|leaf| x509_parser::parse_x509_certificate(leaf).ok());
        let (_, leaf) = leaf.ok_or(SiteCertificateError::NoCertificate)?;
        let alternatives = leaf.subject_alternative_name().ok().flatten();
        let names =
            alternatives.into_iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
                GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
                _ => None,
            });
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| SiteCertificateError::NoKey)?;
        let key = CertifiedKey::from_der(chain.clone(), key, &crate::provider());
        let issuer = leaf.issuer().iter_organization().chain(leaf.issuer().iter_common_name());
        let issuer: Vec<&str> = issuer.filter_map(|part| part.as_str().ok()).collect();
        Ok(Self {
            key: Arc::new(key.map_err(|_| SiteCertificateError::OtherKey)?),
            names: names.collect(),
            issuer: issuer.join(" "),
            not_before: timestamp(leaf.validity().not_before),
            not_after: timestamp(leaf.validity().not_after),
        })
    }

    /// Returns true if one of the certificate's names matches `host`.
    pub fn covers(&self, host: &str) -> bool {
        covering_names(host).iter().any(|name| self.names.contains(name))
    }

    /// Checks that the certificate is valid at `now`.
    ///
    /// # Errors
    /// It has expired, or is not valid yet.
    pub fn check(&self, now: Timestamp) -> Result<(), SiteCertificateError> {
        if now < self.not_before {
            return Err(SiteCertificateError::NotYetValid);
        }
        if now > self.not_after {
            return Err(SiteCertificateError::Expired);
        }
        Ok(())
    }

    /// Returns true if less than two weeks and less than a sixth of its lifetime are left. ACME renews with a third left.
    pub fn expires_soon(&self, now: Timestamp) -> bool {
        const TWO_WEEKS: Millis = Millis::new(14 * 24 * 3_600_000);
        self.not_after - now < TWO_WEEKS.min((self.not_after - self.not_before) / 6)
    }
}

/// Returns the end of the validity period of a certificate in DER; `None` if it is malformed.
pub fn certificate_expiry(der: &[u8]) -> Option<Timestamp> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    Some(timestamp(certificate.validity().not_after))
}

fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp::from_millis(u64::try_from(time.timestamp()).unwrap_or(0) * 1_000)
}

/// Returns the certificate names that match `host`: its own, and then the wildcard of its parent.
pub fn covering_names(host: &str) -> Vec<String> {
    let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
    std::iter::once(host.to_owned()).chain(wildcard).collect()
}
