//! TLS configurations.

mod client;
mod explain;
mod joining;
mod server;
mod unverified;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{CertificateError, Error, OtherError, SupportedProtocolVersion};

pub use client::{ExpectedPeer, client_config, client_config_with};
pub use explain::explain;
pub use joining::{clockless_config, joining_config};
pub use server::server_config;
pub use unverified::unverified_config;

pub(crate) const TLS_VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];
pub(crate) const TLS13_IS_SUPPORTED: &str = "ring's provider has cipher suites for TLS 1.3";

/// Returns the cryptography of all TLS connections.
#[expect(deprecated, reason = "the alternative with post-quantum key exchange, aws-lc, is a large C library")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Returns the protocols to offer: HTTP/2, then HTTP/1.1.
fn alpn() -> Vec<Vec<u8>> {
    vec![b"h2".to_vec(), b"http/1.1".to_vec()]
}

/// Returns the TLS error for a certificate that our own checks reject.
fn certificate_error(reason: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(reason))))
}

/// Returns a configuration that trusts no server, for a client that uses only plain HTTP.
pub fn no_roots_config() -> rustls::ClientConfig {
    joining_config(crate::Fingerprint::of(&rustls::pki_types::CertificateDer::from(Vec::new())))
}
