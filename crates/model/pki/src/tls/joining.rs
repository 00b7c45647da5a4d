use std::sync::Arc;
use std::time::Duration;

use icefield_spec::Timestamp;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::client::config;
use super::{certificate_error, provider};
use crate::{Chain, ExpectedPeer, Fingerprint};

/// Returns the configuration of a client that has nothing but a token. It trusts only the CA with this
/// fingerprint, whose certificate the server sends along with its own.
pub fn joining_config(authority: Fingerprint) -> ClientConfig {
    config(Arc::new(PinVerifier { pinned: authority, earliest: None, provider: provider() }), None)
}

/// Returns the same configuration as [`joining_config`], for a machine whose clock cannot be trusted. The server's certificate must
/// be valid at some time from `earliest` on. It is only for asking the time: nothing secret may be sent with it.
pub fn clockless_config(authority: Fingerprint, earliest: Timestamp) -> ClientConfig {
    config(Arc::new(PinVerifier { pinned: authority, earliest: Some(earliest), provider: provider() }), None)
}

#[derive(Debug)]
struct PinVerifier {
    pinned: Fingerprint,
    /// A time that is known to have passed; `None` if the clock is trusted.
    earliest: Option<Timestamp>,
    provider: Arc<CryptoProvider>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the server's certificate was not issued by the certificate authority pinned by the token or --ca ({pinned}): the server \
     belongs to another cluster, or the CA was rotated; check the address, or get a new token or fingerprint"
)]
struct PinMismatch {
    pinned: Fingerprint,
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _dialled: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authority = intermediates
            .iter()
            .find(|one| Fingerprint::of(one) == self.pinned)
            .ok_or_else(|| certificate_error(PinMismatch { pinned: self.pinned }))?;
        let now = match self.earliest {
            Some(earliest) => {
                let starts = Chain::of_peer(&[leaf.clone(), authority.clone()]).map_err(certificate_error)?.starts();
                UnixTime::since_unix_epoch(Duration::from_millis(starts.max(earliest).millis()))
            }
            None => now,
        };
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let webpki = WebPkiServerVerifier::builder_with_provider(roots.into(), self.provider.clone())
            .build()
            .map_err(|error| Error::General(error.to_string()))?;
        ExpectedPeer::Server.verify(&webpki, leaf, intermediates, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
