use std::fmt;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The name in every run's certificate.
const NAME: &str = "run.quantum.icefield";

/// The key and self-signed certificate of one run. Both ends of a connection present it, and trust nothing else.
#[derive(Clone)]
pub struct RunKey {
    pub(super) acceptor: TlsAcceptor,
    pub(super) connector: TlsConnector,
    pub(super) name: ServerName<'static>,
}

/// An error generating or parsing a key.
#[derive(Debug, thiserror::Error)]
#[error("the run has no valid key: {0}")]
pub struct InvalidKey(Box<dyn std::error::Error + Send + Sync>);

impl RunKey {
    /// Returns a new key with its certificate, as PEM.
    ///
    /// # Errors
    /// The system's random number generator failed.
    pub fn generate() -> Result<String, InvalidKey> {
        let made = rcgen::generate_simple_self_signed([NAME.to_owned()]).map_err(|error| InvalidKey(error.into()))?;
        Ok(made.cert.pem() + &made.signing_key.serialize_pem())
    }

    /// Reads the result of [`Self::generate`].
    ///
    /// # Errors
    /// The PEM data is not a valid key and certificate.
    pub fn from_pem(pem: &[u8]) -> Result<Self, InvalidKey> {
        Self::configure(pem).map_err(InvalidKey)
    }

    fn configure(pem: &[u8]) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let certificate = CertificateDer::from_pem_slice(pem)?;
        let key = PrivateKeyDer::from_pem_slice(pem)?;
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone())?;
        let roots = Arc::new(roots);
        #[expect(deprecated, reason = "see `icefield_pki::provider`")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider)).build()?;
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(vec![certificate.clone()], key.clone_key())?;
        server.send_tls13_tickets = 0;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)?;
        Ok(Self { acceptor: Arc::new(server).into(), connector: Arc::new(client).into(), name: NAME.try_into()? })
    }
}

impl fmt::Debug for RunKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RunKey(…)")
    }
}
