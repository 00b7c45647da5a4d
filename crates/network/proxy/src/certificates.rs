//! The TLS certificates of a gateway, selected by SNI.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::Arc;
use std::time::UNIX_EPOCH;
use std::{fmt, fs};

use icefield_pki::{SiteCertificate, covering_names};
use icefield_spec::{GatewayTls, ProxyConfig, Timestamp};
use rcgen::{CertificateParams, CustomExtension, DistinguishedName, DnType, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use crate::table::CurrentTable;

/// The protocol of TLS-ALPN-01 (RFC 8737).
pub(crate) const ACME_PROTOCOL: &[u8] = b"acme-tls/1";
/// The file in the working directory that persists the self-signed certificate, so that a browser exception survives restarts.
const SELF_SIGNED_CERT_FILE: &str = "self-signed.pem";
/// The maximum number of names of the self-signed certificate. Clients reject handshake messages above 64 KiB.
const MAX_SELF_SIGNED_NAMES: usize = 200;

/// The certificates and ACME challenge responses of one configuration.
#[derive(Default)]
pub(crate) struct Certificates {
    /// The certificates by host name, a wildcard's without its `*`.
    by_name: HashMap<String, Arc<Certificate>>,
    /// The first valid certificate, for clients that send no SNI.
    first: Option<Arc<CertifiedKey>>,
    /// The self-signed fallback certificate for unmatched host names.
    self_signed: Option<Arc<CertifiedKey>>,
    tls_challenges: HashMap<String, Arc<CertifiedKey>>,
    /// The responses for HTTP-01, by token.
    pub(crate) http_challenges: BTreeMap<String, String>,
}

struct Certificate {
    site: SiteCertificate,
    is_valid: bool,
}

impl Certificates {
    /// Loads the certificates of `config`, and logs unusable ones.
    pub(crate) fn of(config: &ProxyConfig) -> Self {
        let mut all = Self::default();
        let Some(tls) = &config.gateway.tls else { return all };
        if let GatewayTls::Secrets { secrets } = tls {
            for name in secrets {
                all.add(&format!("the secret {name}"), config.secrets.get(name).map_or("", String::as_str));
            }
        }
        // The leader keeps the certificates of removed routes for a while.
        let routed: HashSet<String> = config.gateway.hosts().into_iter().flat_map(covering_names).collect();
        for host in config.issued.iter().filter(|host| routed.contains(&host.name)) {
            if let Some(pem) = &host.pem {
                all.add(&format!("the certificate of {}", host.name), pem);
            }
            if let Some(pending) = &host.challenge {
                all.http_challenges.insert(pending.token.clone(), pending.key_authorization.clone());
                all.tls_challenges.extend(challenge(&host.name, &pending.digest).map(|key| (host.name.clone(), key)));
            }
        }
        // With a wildcard, a new application keeps the certificate that browsers have accepted. Clients reject one for a top-level domain.
        let wildcard =
            config.gateway.domain.iter().filter(|domain| domain.contains('.')).map(|domain| format!("*.{domain}"));
        let mut names: Vec<String> = std::iter::once("localhost".into()).chain(wildcard).collect();
        for host in config.gateway.hosts() {
            if all.for_host(host).is_none() && !covering_names(host).iter().any(|name| names.contains(name)) {
                names.push(host.into());
            }
        }
        names.truncate(MAX_SELF_SIGNED_NAMES);
        all.self_signed = self_signed(names);
        all
    }

    fn add(&mut self, source: &str, pem: &str) {
        let site = match SiteCertificate::from_pem(pem) {
            Ok(site) => site,
            Err(error) => return tracing::warn!("ignoring {source}: {error}"),
        };
        let validity = site.check(Timestamp::EPOCH + UNIX_EPOCH.elapsed().unwrap_or_default().into());
        match validity {
            Ok(()) => self.first = self.first.take().or_else(|| Some(Arc::clone(&site.key))),
            Err(error) => tracing::warn!("clients will reject {source}: {error}"),
        }
        let certificate = Arc::new(Certificate { site, is_valid: validity.is_ok() });
        for name in &certificate.site.names {
            let known =
                self.by_name.entry(name.trim_start_matches('*').into()).or_insert_with(|| Arc::clone(&certificate));
            if (known.is_valid, known.site.not_after) < (certificate.is_valid, certificate.site.not_after) {
                *known = Arc::clone(&certificate);
            }
        }
    }

    fn for_host(&self, host: &str) -> Option<&Arc<CertifiedKey>> {
        let wildcard = host.find('.').and_then(|dot| self.by_name.get(&host[dot..]));
        // The later expiry decides, because a certificate that the other one has replaced may expire before the next reload.
        let candidates = wildcard.into_iter().chain(self.by_name.get(host));
        let found = candidates.max_by_key(|certificate| (certificate.is_valid, certificate.site.not_after));
        found.map(|certificate| &certificate.site.key)
    }
}

/// Returns a self-signed certificate for `names`, reusing the saved one if it covers them all.
fn self_signed(names: Vec<String>) -> Option<Arc<CertifiedKey>> {
    // A missing or corrupt certificate is replaced.
    let saved = fs::read_to_string(SELF_SIGNED_CERT_FILE).ok().and_then(|pem| SiteCertificate::from_pem(&pem).ok());
    if let Some(saved) = saved.filter(|saved| names.iter().all(|name| saved.names.contains(name))) {
        return Some(saved.key);
    }
    let key = KeyPair::generate().ok()?;
    let mut parameters = CertificateParams::new(names).ok()?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, "Icefield gateway (self-signed)");
    let pem = parameters.self_signed(&key).ok()?.pem() + &key.serialize_pem();
    let file = fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(SELF_SIGNED_CERT_FILE);
    if let Err(error) = file.and_then(|mut file| file.write_all(pem.as_bytes())) {
        tracing::warn!("cannot save the self-signed certificate, so it will change on restart: {error}");
    }
    Some(SiteCertificate::from_pem(&pem).ok()?.key)
}

/// Returns the certificate for a TLS-ALPN-01 challenge.
fn challenge(host: &str, digest: &[u8; 32]) -> Option<Arc<CertifiedKey>> {
    let key = KeyPair::generate().ok()?;
    let mut parameters = CertificateParams::new([host.to_owned()]).ok()?;
    parameters.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let chain = vec![parameters.self_signed(&key).ok()?.der().clone()];
    let signer = ring::sign::any_supported_type(&PrivateKeyDer::Pkcs8(key.serialize_der().into())).ok()?;
    Some(Arc::new(CertifiedKey::new(chain, signer)))
}

/// Returns the gateway's TLS acceptor, which takes its certificates from the current table.
pub(crate) fn acceptor(table: CurrentTable) -> Result<TlsAcceptor, rustls::Error> {
    let builder = ServerConfig::builder_with_provider(icefield_pki::provider());
    let builder = builder.with_safe_default_protocol_versions()?.with_no_client_auth();
    let mut config = builder.with_cert_resolver(Arc::new(Resolver(table)));
    config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into(), ACME_PROTOCOL.into()];
    config.ticketer = ring::Ticketer::new()?;
    Ok(Arc::new(config).into())
}

struct Resolver(CurrentTable);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let table = self.0.get();
        let host = hello.server_name().unwrap_or_default();
        let certificates = &table.certificates;
        if hello.alpn().is_some_and(|protocols| protocols.eq([ACME_PROTOCOL])) {
            return certificates.tls_challenges.get(host).cloned();
        }
        let own = if host.is_empty() { certificates.first.as_ref() } else { certificates.for_host(host) };
        own.or(certificates.self_signed.as_ref()).cloned()
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject as _;

    use super::*;

    fn pem(name: &str, until: i32) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let mut parameters = CertificateParams::new([name.to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(until, 1, 1);
        (parameters.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn a_valid_certificate_beats_an_expired_one_and_a_broken_one_is_skipped() {
        let expired = pem("www.a.org", 2001);
        let wildcard = pem("*.a.org", 2999);
        let other = pem("b.org", 2999);
        let mut all = Certificates::default();
        for (certificate, key) in [&expired, &wildcard, &(other.0, expired.1.clone()), &("noise".into(), String::new())]
        {
            all.add("a test", &format!("{key}{certificate}"));
        }
        let served = |host| all.for_host(host).map(|key| key.cert[0].clone());
        assert_eq!(served("www.a.org"), CertificateDer::from_pem_slice(wildcard.0.as_bytes()).ok());
        assert_eq!(["a.org", "x.www.a.org", "b.org"].map(served), [None, None, None]);
    }
}
