//! TLS with certificates that do not come from the cluster's CA.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, DEFAULT_VERSIONS, Error, RootCertStore, ServerConfig};

use crate::provider;

/// An error loading a certificate or its key.
#[derive(Debug, thiserror::Error)]
pub enum InvalidCertificate {
    /// The text is not in PEM format.
    #[error("invalid PEM file: {0}")]
    Pem(#[from] pem::PemError),
    /// The PEM file lacks the named item.
    #[error("no {0} found in the PEM file")]
    Missing(&'static str),
    /// rustls rejected the certificate or key.
    #[error("invalid certificate or key: {0}")]
    Tls(#[from] Error),
}

/// Returns a TLS configuration for clients of public servers. It trusts the CAs in a PEM file such as
/// `/etc/ssl/certs/ca-certificates.crt`.
///
/// # Errors
/// The file has no CAs.
pub fn public_config(ca_bundle: &str) -> Result<ClientConfig, InvalidCertificate> {
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(certificates(ca_bundle)?);
    if added == 0 {
        return Err(InvalidCertificate::Missing("authority"));
    }
    let builder = ClientConfig::builder_with_provider(provider());
    let mut config =
        builder.with_protocol_versions(DEFAULT_VERSIONS)?.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Returns a TLS configuration for servers whose certificate does not come from the cluster's CA. Both arguments are the contents of PEM
/// files.
///
/// # Errors
/// The files cannot be read, or do not belong together.
pub fn certificate_config(chain: &str, key: &str) -> Result<Arc<ServerConfig>, InvalidCertificate> {
    let chain = certificates(chain)?;
    if chain.is_empty() {
        return Err(InvalidCertificate::Missing("certificate"));
    }
    let key = pem::parse_many(key)?.into_iter().find(|one| one.tag().ends_with("PRIVATE KEY"));
    let key = key.ok_or(InvalidCertificate::Missing("private key"))?.into_contents();
    let key = PrivateKeyDer::try_from(key).map_err(|_| InvalidCertificate::Missing("supported private key"))?;
    let builder = ServerConfig::builder_with_provider(provider());
    let mut config =
        builder.with_protocol_versions(DEFAULT_VERSIONS)?.with_no_client_auth().with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, InvalidCertificate> {
    let all = pem::parse_many(text)?.into_iter().filter(|one| one.tag() == "CERTIFICATE");
    Ok(all.map(|one| one.into_contents().into()).collect())
}
