use std::fmt;

use rcgen::{CertificateParams, DistinguishedName, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::{PkiError, SigningRequest};

/// A private key with its public key, for ECDSA on P-256.
///
/// It never leaves the machine that generated it; only its [`SigningRequest`] is sent.
pub struct KeyPair(rcgen::KeyPair);

impl KeyPair {
    /// Generates a key pair with the system RNG.
    ///
    /// # Errors
    /// [`PkiError::NoRandomness`].
    pub fn generate() -> Result<Self, PkiError> {
        rcgen::KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map(Self).map_err(|_| PkiError::NoRandomness)
    }

    /// Reads the PEM text of a PKCS #8 key (`BEGIN PRIVATE KEY`) from anywhere in `text`.
    ///
    /// # Errors
    /// The text contains no such key, or one for another algorithm.
    pub fn from_pem(text: &str) -> Result<Self, PkiError> {
        let unreadable = |reason| PkiError::unreadable("the private key", reason);
        let der = PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes())
            .map_err(|_| unreadable("no complete PRIVATE KEY block found"))?;
        rcgen::KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256)
            .map(Self)
            .map_err(|_| unreadable("not an ECDSA P-256 key"))
    }

    /// Returns the key as PEM text. It is a secret, for a file that only its owner can read.
    pub fn to_pem(&self) -> String {
        crate::pem::encode("PRIVATE KEY", self.0.serialized_der())
    }

    /// Creates a CSR for this key. It proves possession of the key, and names no identity: the CA assigns that.
    ///
    /// # Errors
    /// [`PkiError::Unwritable`], if signing fails.
    pub fn request(&self) -> Result<SigningRequest, PkiError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let unwritable = |error| PkiError::unwritable("a signing request", error);
        let request = params.serialize_request(&self.0).map_err(unwritable)?;
        Ok(SigningRequest::from_pem(crate::pem::encode("CERTIFICATE REQUEST", request.der())))
    }

    pub(crate) fn inner(&self) -> &rcgen::KeyPair {
        &self.0
    }

    pub(crate) fn to_der(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(self.0.serialized_der().to_vec().into())
    }

    /// Returns the point of the public key, as certificates contain it.
    pub(crate) fn public(&self) -> &[u8] {
        self.0.der_bytes()
    }
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyPair(..)")
    }
}
