use rcgen::{CertificateSigningRequestParams, PKCS_ECDSA_P256_SHA256, PublicKey, PublicKeyData};
use rustls::pki_types::CertificateSigningRequestDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};

use crate::PkiError;

/// A certificate signing request (PKCS #10), as PEM text: a public key, signed with its private one.
///
/// It comes from an unauthenticated machine, so it stays an opaque string until a CA validates it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SigningRequest(String);

impl SigningRequest {
    /// The longest accepted request, in bytes. Ours have about 350, and those of other programs little more.
    const MAX_LEN: usize = 8 * 1024;

    /// Wraps PEM text without validating it. The CA does that.
    pub fn from_pem(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the PEM text.
    pub fn as_pem(&self) -> &str {
        &self.0
    }

    /// Returns the key, after checking that the requester has it. Nothing else of the request is used.
    pub(crate) fn public_key(&self) -> Result<PublicKey, PkiError> {
        let refused = PkiError::RejectedRequest;
        if self.0.len() > Self::MAX_LEN {
            return Err(refused("the CSR is longer than 8 KiB"));
        }
        let der = CertificateSigningRequestDer::from_pem_slice(self.0.as_bytes())
            .map_err(|_| refused("not a PEM-encoded CERTIFICATE REQUEST"))?;
        let request = CertificateSigningRequestParams::from_der(&der).map_err(|error| match error {
            rcgen::Error::InvalidCertificationRequestSignature => refused("invalid signature"),
            rcgen::Error::UnsupportedExtension => refused("the CSR requests unsupported extensions"),
            _ => refused("malformed encoding"),
        })?;
        let key = request.public_key;
        // The key must be an uncompressed point of P-256. The algorithm is that of the signature and does not tell the curve.
        let is_p256 = key.der_bytes().len() == 65 && key.der_bytes()[0] == 4;
        if key.algorithm() != &PKCS_ECDSA_P256_SHA256 || !is_p256 {
            return Err(refused("the key is not ECDSA P-256"));
        }
        Ok(key)
    }
}
