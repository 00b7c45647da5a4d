//! The service certificates that mesh proxies use for mTLS.
//!
//! Each is an X.509-SVID of SPIFFE. It names no [`crate::Identity`], so no server or agent takes it for one of a machine.

use std::sync::Arc;
use std::time::Duration;

use icefield_spec::{Millis, Name, ServiceName, Timestamp};
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use x509_parser::extensions::GeneralName;

use crate::tls::{TLS_VERSIONS, TLS13_IS_SUPPORTED, provider};
use crate::{Bundle, CertificateAuthority, KeyPair, PkiError, SigningRequest};

/// The domain of the names that TLS verifies. No resolver knows them.
const DOMAIN: &str = "service.icefield";
/// The protocol inside a connection of the mesh, for ALPN.
const PROTOCOL: &[u8] = b"icefield-mesh/1";

/// The certificate and private key of a service on one node.
pub struct ServiceCredential {
    certified: Arc<CertifiedKey>,
    expires: Timestamp,
}

impl CertificateAuthority {
    /// Issues a certificate for the key of `request` that names `service`, and returns it as PEM text.
    ///
    /// # Errors
    /// See [`Self::issue`].
    pub fn issue_for_service(
        &self,
        request: &SigningRequest,
        (cluster, service): (&Name, &ServiceName),
        now: Timestamp,
    ) -> Result<String, PkiError> {
        let namespace = service.namespace().map(|namespace| format!("/ns/{namespace}")).unwrap_or_default();
        let uri = format!("spiffe://{cluster}{namespace}/service/{}", service.name());
        let names = crate::authority::names(uri, vec![format!("*.{}.{DOMAIN}", service.file_name())])?;
        let subject = crate::authority::subject("Icefield services", service.name());
        Ok(crate::pem::write([&self.sign(request, (subject, names), ServiceCredential::VALIDITY, now)?]))
    }
}

impl ServiceCredential {
    /// The TTL of a certificate. The mesh survives a control plane outage of at least half of it.
    pub const VALIDITY: Duration = Duration::from_secs(24 * 3_600);

    /// Reads a certificate and its key.
    ///
    /// # Errors
    /// One of them is missing or corrupt, or they do not belong together.
    pub fn from_pem(text: &str) -> Result<Self, PkiError> {
        const WHAT: &str = "the certificate of a service";
        let chain = crate::pem::read(WHAT, text)?;
        let (_, leaf) =
            x509_parser::parse_x509_certificate(&chain[0]).map_err(|error| PkiError::unreadable(WHAT, error))?;
        let expires = Timestamp::from_millis(u64::try_from(leaf.validity().not_after.timestamp()).unwrap_or(0) * 1_000);
        let certified = CertifiedKey::from_der(chain.clone(), KeyPair::from_pem(text)?.to_der(), &provider());
        Ok(Self { certified: Arc::new(certified.map_err(|_| PkiError::ForeignKey)?), expires })
    }

    /// Returns the renewal time: halfway through the validity period.
    pub fn renew_at(&self) -> Timestamp {
        Timestamp::from_millis(self.expires.millis().saturating_sub(Millis::from(Self::VALIDITY / 2).get()))
    }

    /// Returns the mTLS configuration for this service's outbound connections.
    pub fn client_config(&self, bundle: &Bundle) -> Arc<ClientConfig> {
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(TLS_VERSIONS)
            .expect(TLS13_IS_SUPPORTED)
            .with_root_certificates(bundle.roots())
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&self.certified))));
        config.alpn_protocols = vec![PROTOCOL.into()];
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }

    /// Returns the mTLS configuration for this service's inbound connections. Client certificates are required; see [`service_of`].
    pub fn server_config(&self, bundle: &Bundle) -> Arc<ServerConfig> {
        let verifier = WebPkiClientVerifier::builder_with_provider(bundle.roots(), provider()).build();
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(TLS_VERSIONS)
            .expect(TLS13_IS_SUPPORTED)
            .with_client_cert_verifier(verifier.expect("a bundle is not empty"))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&self.certified))));
        config.alpn_protocols = vec![PROTOCOL.into()];
        // A resumed session would skip the check of certificates.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Arc::new(config)
    }
}

impl std::fmt::Debug for ServiceCredential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServiceCredential").field("expires", &self.expires).finish_non_exhaustive()
    }
}

/// Returns the SNI name for a port of `service`. Only that service's certificates are valid for it.
pub fn port_name(service: &ServiceName, port: u16) -> Option<ServerName<'static>> {
    format!("p{port}.{}.{DOMAIN}", service.file_name()).try_into().ok()
}

/// Returns the service and the port of a [`port_name`].
pub fn parse_port_name(name: &str) -> Option<(ServiceName, u16)> {
    let (port, service) = name.strip_prefix('p')?.strip_suffix(DOMAIN)?.strip_suffix('.')?.split_once('.')?;
    Some((ServiceName::from_file_name(service).ok()?, port.parse().ok()?))
}

/// Returns the service that a certificate names. This does not check who issued it: call it after the handshake.
pub fn service_of(certificate: &CertificateDer<'_>) -> Option<ServiceName> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let [GeneralName::URI(uri), GeneralName::DNSName(_)] =
        parsed.subject_alternative_name().ok()??.value.general_names[..]
    else {
        return None;
    };
    match uri.strip_prefix("spiffe://")?.split('/').collect::<Vec<_>>()[..] {
        [_, "service", name] => name.parse().ok(),
        [_, "ns", namespace, "service", name] => format!("{namespace}/{name}").parse().ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConnection, Connection, ServerConnection};

    use super::*;
    use crate::Identity;

    fn issue(authority: &CertificateAuthority, service: &str, age: Duration) -> ServiceCredential {
        let key = KeyPair::generate().unwrap();
        let names = (&Name::new("c").unwrap(), &service.parse().unwrap());
        let certificate = authority.issue_for_service(&key.request().unwrap(), names, before(age)).unwrap();
        ServiceCredential::from_pem(&(certificate + &key.to_pem())).unwrap()
    }

    fn before(age: Duration) -> Timestamp {
        Timestamp::from_millis((std::time::UNIX_EPOCH.elapsed().unwrap() - age).as_millis() as u64)
    }

    /// Returns the caller that the called side sees, if the handshake succeeds.
    fn call(bundle: &Bundle, from: &ServiceCredential, to: &ServiceCredential, expected: &str) -> Option<ServiceName> {
        let name = port_name(&expected.parse().unwrap(), 80).unwrap();
        let client = Connection::from(ClientConnection::new(from.client_config(bundle), name).unwrap());
        let mut ends = [client, ServerConnection::new(to.server_config(bundle)).unwrap().into()];
        for _ in 0..4 {
            let mut bytes = Vec::new();
            ends[0].write_tls(&mut bytes).unwrap();
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                ends[1].read_tls(&mut rest).unwrap();
                ends[1].process_new_packets().ok()?;
            }
            ends.swap(0, 1);
        }
        service_of(&ends[1].peer_certificates()?[0])
    }

    #[test]
    fn only_current_certificates_of_the_cluster_count_and_only_for_their_own_service() {
        let long_ago = ServiceCredential::VALIDITY * 2;
        let [own, foreign] =
            [0; 2].map(|_| CertificateAuthority::create(&Name::new("c").unwrap(), before(long_ago)).unwrap());
        let [web, api, bank] = ["shop/web", "bank/api", "bank"].map(|name| issue(&own, name, Duration::ZERO));
        let bundle = Bundle::from(&own);
        assert_eq!(call(&bundle, &web, &api, "bank/api"), "shop/web".parse().ok());
        assert_eq!(call(&bundle, &web, &bank, "bank/api"), None);
        for bad in [issue(&foreign, "bank/api", Duration::ZERO), issue(&own, "bank/api", long_ago)] {
            assert_eq!([call(&bundle, &bad, &api, "bank/api"), call(&bundle, &web, &bad, "bank/api")], [None, None]);
        }
        assert!(Identity::of(&web.certified.cert[0]).is_err());
        let node = Identity::Node(Name::new("n1").unwrap());
        let chain = own.issue(&KeyPair::generate().unwrap().request().unwrap(), &node, long_ago, before(long_ago / 2));
        assert_eq!(service_of(&chain.unwrap().certificates()[0]), None);
        assert_eq!(parse_port_name("p80.bank.api.service.icefield"), Some(("bank/api".parse().unwrap(), 80)));
    }
}
