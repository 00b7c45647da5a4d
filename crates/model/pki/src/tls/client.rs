use std::sync::Arc;

use icefield_spec::Name;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::{TLS_VERSIONS, TLS13_IS_SUPPORTED, alpn, certificate_error, provider};
use crate::{Bundle, Credential, Identity, SharedPolicy};

/// The peer that a client wants to reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExpectedPeer {
    /// Any server of the cluster.
    Server,
    /// The one server of this name.
    ServerNamed(Name),
    /// The node of this name.
    Node(Name),
}

/// Returns the configuration of a client that connects to `expect`, whatever its address is. Without a `credential`,
/// the client has no certificate.
///
/// HTTP/2 is preferred to HTTP/1.1, so the HTTP client must know both.
pub fn client_config(bundle: &Bundle, credential: Option<&Credential>, expect: ExpectedPeer) -> ClientConfig {
    client_config_with(bundle, credential, expect, SharedPolicy::default())
}

/// Returns the same configuration as [`client_config`], which also rejects the certificates that `policy` rejects.
pub fn client_config_with(
    bundle: &Bundle,
    credential: Option<&Credential>,
    expect: ExpectedPeer,
    policy: SharedPolicy,
) -> ClientConfig {
    let webpki =
        WebPkiServerVerifier::builder_with_provider(bundle.roots(), provider()).build().expect("a bundle is not empty");
    config(Arc::new(IdentityVerifier { webpki, expect, policy }), credential)
}

pub(super) fn config(verifier: Arc<dyn ServerCertVerifier>, credential: Option<&Credential>) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(TLS_VERSIONS)
        .expect(TLS13_IS_SUPPORTED)
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match credential {
        Some(credential) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(credential.certified_key())))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = alpn();
    // A resumed session would skip the check of certificates.
    config.resumption = Resumption::disabled();
    config
}

impl ExpectedPeer {
    /// Returns the DNS name that only the expected peers have in their certificates.
    fn dns_name(&self) -> ServerName<'static> {
        let name = match self {
            Self::Server => Identity::ANY_SERVER.to_owned(),
            Self::ServerNamed(name) => own_name(Identity::Server(name.clone())),
            Self::Node(name) => own_name(Identity::Node(name.clone())),
        };
        ServerName::try_from(name).expect("names are DNS labels")
    }

    fn admits(&self, identity: &Identity) -> bool {
        match (self, identity) {
            (Self::Server, Identity::Server(_)) => true,
            (Self::ServerNamed(expected), Identity::Server(name)) => expected == name,
            (Self::Node(expected), Identity::Node(name)) => expected == name,
            _ => false,
        }
    }

    /// Makes the checks that a TLS client makes for a web site, but with the expected name instead of the dialled one.
    /// It also checks that the certificate names exactly one identity.
    pub(super) fn verify(
        &self,
        webpki: &WebPkiServerVerifier,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = webpki.verify_server_cert(leaf, intermediates, &self.dns_name(), ocsp, now)?;
        let identity = Identity::of(leaf).map_err(certificate_error)?;
        if !self.admits(&identity) {
            return Err(certificate_error(Unexpected { expected: self.clone(), identity }));
        }
        Ok(verified)
    }
}

fn own_name(identity: Identity) -> String {
    identity.dns_names().pop().expect("every identity has a name of its own")
}

#[derive(Debug, thiserror::Error)]
#[error("unexpected peer {identity}, expected {expected:?}")]
struct Unexpected {
    expected: ExpectedPeer,
    identity: Identity,
}

#[derive(Debug)]
struct IdentityVerifier {
    webpki: Arc<WebPkiServerVerifier>,
    expect: ExpectedPeer,
    policy: SharedPolicy,
}

impl ServerCertVerifier for IdentityVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _dialled: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.expect.verify(&self.webpki, leaf, intermediates, ocsp, now)?;
        self.policy.get().check(leaf).map_err(certificate_error)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
