use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;

use super::{TLS_VERSIONS, TLS13_IS_SUPPORTED, alpn, provider};
use crate::{Bundle, Credential};

/// Returns the configuration for listening as `credential`, that of a server or a node.
///
/// A client need not have a certificate, because it may have a token. But if it sends one, the certificate must be
/// valid and issued by a CA in `bundle`, or the handshake fails. [`Identity::of`](crate::Identity::of) returns
/// the identity that it names. HTTP/2 is preferred to HTTP/1.1.
pub fn server_config(bundle: &Bundle, credential: &Credential) -> Arc<ServerConfig> {
    let verifier = WebPkiClientVerifier::builder_with_provider(bundle.roots(), provider())
        .allow_unauthenticated()
        .build()
        .expect("a bundle is not empty");
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(TLS_VERSIONS)
        .expect(TLS13_IS_SUPPORTED)
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(credential.certified_key())));
    config.alpn_protocols = alpn();
    // A resumed session would skip the check of certificates.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}
