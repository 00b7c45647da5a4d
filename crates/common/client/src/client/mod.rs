//! The HTTP client of a cluster, for commands, agents and servers.
//!
//! It tries the servers in turn until one responds (`sending`). A write has an idempotency key, so retrying it is safe. [`Client::call`]
//! executes any operation of [`icefield_api::operations`]. Most also have a method in `calls`, `logs`, `secret`, `trust`, `packages` or
//! `closure_peers`.

mod calls;
mod error;
mod heartbeat_stream;
mod logs;
mod request;
mod retry;
mod secret;
mod sending;
mod session;
mod telemetry;
mod trust;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use icefield_pki::{Fingerprint, LocalToken};
use icefield_spec::Timestamp;
use parking_lot::RwLock;
use tokio::sync::OnceCell;

pub use self::error::ClientError;
pub use self::heartbeat_stream::HeartbeatStream;
pub use self::logs::{LogLine, LogLines, LogRequest, LogStream};
pub use self::session::{Session, SessionError};
pub use self::telemetry::{MetricsOf, TracedGeneration};
use crate::{Http, HttpOptions, Keyring};

/// An API client that fails over between a cluster's servers.
///
/// Clones are cheap and share their connections.
#[derive(Debug, Clone)]
pub struct Client {
    http: Http,
    /// The user's token.
    token: Option<Arc<str>>,
    /// The keyring that is kept up to date with the trust settings from responses.
    trust_keyring: Option<Keyring>,
    /// The CA fingerprint from the user's token, used to detect removed servers when there is no keyring.
    authority: Option<Fingerprint>,
    /// The seed server URLs that the user configured; see [`Keyring::discover`].
    seed_urls: Arc<[String]>,
    /// Set once the known servers were asked for the trust settings.
    discovered: Arc<OnceCell<()>>,
    /// The URLs of the servers that requests go to.
    servers: Arc<RwLock<Arc<[String]>>>,
    /// True if `servers` is replaced by all servers that the keyring knows, and not limited to those that the user has named.
    discovers_servers: bool,
    /// The index of the server that responded last. The next request goes there first.
    preferred: Arc<AtomicUsize>,
    /// True if the client sticks to its server, even if that is not the leader.
    is_pinned: bool,
    /// True if stale reads are allowed.
    stale: bool,
    /// The time for which a request is retried while servers are reachable but none serves it.
    retry_for: Duration,
    /// Called with the time when the token expires, if that is soon.
    token_expiry: Option<fn(Timestamp)>,
    /// True once `token_expiry` was called.
    expiry_reported: Arc<AtomicBool>,
    /// Called before each request that may change something.
    before_write: Option<fn()>,
}

impl Client {
    /// The response timeout, in addition to any long-poll wait. Also the default retry window.
    const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
    /// The timeout of a large response.
    const LONG_TIMEOUT: Duration = Duration::from_secs(600);

    /// Creates a client of the servers with these URLs (`http://127.0.0.1:7700`). There must be at least one.
    pub fn new(servers: impl IntoIterator<Item = String>) -> Self {
        Self::over(Http::new(HttpOptions::default(), None), servers)
    }

    /// Creates a client of a cluster without TLS on this machine, with its token.
    pub fn local(token: &LocalToken, servers: impl IntoIterator<Item = String>) -> Self {
        Self::over(Http::local(HttpOptions::default(), token), servers)
    }

    /// Creates a client of these servers that uses the connections of `http`.
    pub fn over(http: Http, servers: impl IntoIterator<Item = String>) -> Self {
        let servers: Arc<[String]> = servers.into_iter().map(|url| url.trim_end_matches('/').to_owned()).collect();
        Self {
            http,
            token: None,
            trust_keyring: None,
            authority: None,
            seed_urls: Arc::default(),
            discovered: Arc::default(),
            servers: Arc::new(servers.into()),
            discovers_servers: false,
            preferred: Arc::default(),
            is_pinned: false,
            stale: false,
            retry_for: Self::RESPONSE_TIMEOUT,
            token_expiry: None,
            expiry_reported: Arc::default(),
            before_write: None,
        }
    }

    /// Sends this token with every request.
    pub fn with_token(self, token: &str) -> Self {
        Self { token: Some(token.into()), ..self }
    }

    /// Keeps `keyring` up to date with the cluster's trust settings. Before the first request, all known servers are
    /// asked which servers were removed, so that none of those gets the token. `seed_urls` are the URLs of servers that the
    /// user has ever named.
    pub fn with_keyring(self, keyring: Keyring, seed_urls: Vec<String>) -> Self {
        Self { trust_keyring: Some(keyring), seed_urls: seed_urls.into(), ..self }
    }

    /// Asks the servers before the first request which of them were removed, so that none of those gets the token. This is for
    /// a client without a keyring, whose token names the `authority`.
    pub fn avoiding_removed_servers(self, authority: Fingerprint) -> Self {
        Self { authority: Some(authority), ..self }
    }

    /// Sends requests to any known server, once all of them were asked for the list of servers.
    pub fn using_known_servers(self) -> Self {
        Self { discovers_servers: true, ..self }
    }

    /// Sends the first request to server `first`, counted modulo the number of servers. Clones that exist already are not affected.
    pub fn starting_with(self, first: usize) -> Self {
        Self { preferred: Arc::new(first.into()), ..self }
    }

    /// Sticks to the responding server instead of moving to the leader, so that agents spread over all servers.
    pub fn sticky(self) -> Self {
        Self { is_pinned: true, ..self }
    }

    /// Allows stale reads, which a server serves from its local state. They work even without a quorum.
    pub fn stale(self, stale: bool) -> Self {
        Self { stale, ..self }
    }

    /// Sets the retry window; 10 seconds by default.
    pub fn retry_for(self, time: Duration) -> Self {
        Self { retry_for: time, ..self }
    }

    /// Calls `on_expiry` once with the expiry time if the token is about to expire.
    pub fn on_token_expiry(self, on_expiry: fn(Timestamp)) -> Self {
        Self { token_expiry: Some(on_expiry), ..self }
    }

    /// Calls `callback` before each request that changes the replicated state.
    pub fn before_write(self, callback: fn()) -> Self {
        Self { before_write: Some(callback), ..self }
    }

    /// Returns the index of the server that the next request goes to first.
    pub fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed) % self.servers().len().max(1)
    }

    /// Returns true if server number `at` answers within `time_limit`. The connection stays open for further requests.
    pub async fn is_reachable(&self, at: usize, time_limit: Duration) -> bool {
        let Some(url) = self.servers().get(at).map(|server| format!("{server}/healthz")) else { return false };
        let response = self.http.client().get(url).timeout(time_limit).send().await;
        response.is_ok_and(|response| response.status().is_success())
    }

    /// Returns the URLs of the servers.
    pub fn servers(&self) -> Arc<[String]> {
        Arc::clone(&self.servers.read())
    }

    /// Sends the next requests to the servers with these URLs. This also affects all clones.
    pub fn set_servers(&self, servers: Vec<String>) {
        let before = std::mem::replace(&mut *self.servers.write(), servers.clone().into());
        // The preferred server stays the same, if it is still in the list.
        let preferred = before.get(self.preferred.load(Ordering::Relaxed) % before.len().max(1));
        let at = servers.iter().position(|server| Some(server) == preferred);
        self.preferred.store(at.unwrap_or(0), Ordering::Relaxed);
    }
}
