use std::time::Duration;

use icefield_api::KnownServer;
use icefield_client::{DiscoveryResult, Keyring};
use icefield_pki::{Chain, Identity};
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Authenticates the cluster's servers. Anyone with the CA's key can issue a certificate in any name, so a server must also have the public
/// key that the cluster has pinned for it.
pub(super) struct KnownServers {
    keyring: Keyring,
    /// The configured server URLs.
    configured: Vec<String>,
    /// The time and result of the last membership lookup that an unknown server triggered.
    last_lookup: Mutex<Option<(Instant, Vec<KnownServer>)>>,
}

impl KnownServers {
    /// The rate limit for membership lookups, so that clients cannot make agents flood the servers.
    const MIN_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

    pub(super) fn new(keyring: Keyring, configured: Vec<String>) -> Self {
        Self { keyring, configured, last_lookup: Mutex::default() }
    }

    /// Returns true if the certificate names a server, and was not revoked.
    pub(super) fn is_valid(&self, certificate: &Chain) -> bool {
        matches!(self.keyring.member(certificate), Some(Identity::Server(_)))
    }

    /// Returns true if the certificate is valid, and its name and key are those of one of the cluster's servers.
    pub(super) async fn includes(&self, certificate: &Chain) -> bool {
        if !self.is_valid(certificate) {
            return false;
        }
        let known = self.keyring.content().servers;
        if lists(&known, certificate) {
            return true;
        }
        // The server may have joined a moment ago, or may have been restored with a new key.
        let mut last_lookup = self.last_lookup.lock().await;
        let (_, current) = match &mut *last_lookup {
            Some(last) if last.0.elapsed() < Self::MIN_LOOKUP_INTERVAL => last,
            outdated => {
                let result = DiscoveryResult::of_all(&self.keyring, &known, &self.configured).await;
                // If no server responds, the unknown peer is rejected.
                outdated.insert((Instant::now(), result.map(|result| result.servers).unwrap_or_default()))
            }
        };
        lists(current, certificate)
    }
}

/// Returns true if one of `servers` has the certificate's name, and either its key or none that is recorded yet.
fn lists(servers: &[KnownServer], certificate: &Chain) -> bool {
    let mut named = servers.iter().filter(|server| server.name == certificate.identity().name().as_str());
    named.any(|server| server.key.is_none_or(|key| key == certificate.key()))
}
