use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use icefield_pki::rustls::ClientConfig;
use icefield_pki::{LocalToken, no_roots_config};
use parking_lot::RwLock;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::redirect::Policy;

/// An HTTP client whose certificate and trusted CAs can be replaced. Requests in progress finish with the old ones.
#[derive(Clone)]
pub struct Http {
    options: HttpOptions,
    current: Arc<RwLock<reqwest::Client>>,
    /// The number of times that `current` was replaced.
    replacements: Arc<AtomicU64>,
}

/// The settings of an [`Http`] client.
#[derive(Debug, Clone, Copy)]
pub struct HttpOptions {
    /// The timeout for connecting.
    pub connect: Duration,
    /// The idle connection timeout.
    pub idle: Duration,
    /// True if each request has its own connection (HTTP/1.1), so that large bodies do not block other requests.
    pub separate_connections: bool,
    /// True if requests follow redirects, as public caches require. It must be false where the other end could be
    /// hostile, because a redirect decides which host this machine contacts.
    pub redirects: bool,
    /// True if responses carry the sender's certificate, as [`reqwest::tls::TlsInfo`].
    pub certificates: bool,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(2),
            idle: Duration::from_secs(15),
            separate_connections: false,
            redirects: false,
            certificates: false,
        }
    }
}

impl Http {
    /// Creates a client that connects only over TLS, as `tls` says. Without it, only plain HTTP works, because no certificate is trusted.
    pub fn new(options: HttpOptions, tls: Option<ClientConfig>) -> Self {
        Self::of(options, build(options, tls))
    }

    /// Creates a client for a cluster on this machine without TLS. Every request carries the cluster's token.
    pub fn local(options: HttpOptions, token: &LocalToken) -> Self {
        let mut bearer =
            HeaderValue::try_from(format!("Bearer {}", token.reveal())).expect("a token is a valid header value");
        bearer.set_sensitive(true);
        let client = builder(options, None)
            .default_headers(HeaderMap::from_iter([(AUTHORIZATION, bearer)]))
            // Packets from the loopback address do not leave the machine. So the token does not either, whatever URL a cluster names.
            .local_address(IpAddr::from(Ipv4Addr::LOCALHOST))
            .redirect(Policy::none());
        Self::of(options, client.build().expect(BUILT))
    }

    fn of(options: HttpOptions, client: reqwest::Client) -> Self {
        Self { options, current: Arc::new(RwLock::new(client)), replacements: Arc::default() }
    }

    /// Returns the client to send the next request with.
    pub fn client(&self) -> reqwest::Client {
        self.current.read().clone()
    }

    /// Uses `tls` for connections from now on.
    pub fn replace(&self, tls: ClientConfig) {
        *self.current.write() = build(self.options, Some(tls));
        self.replacements.fetch_add(1, Ordering::Release);
    }

    /// Returns a number that changes with each [`Self::replace`].
    pub(crate) fn replacements(&self) -> u64 {
        self.replacements.load(Ordering::Acquire)
    }
}

impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http").field("options", &self.options).finish_non_exhaustive()
    }
}

/// The idle time after which a connection is pinged, and the ping's timeout. Heartbeats are more frequent, so healthy agents never need
/// pings.
const KEEP_ALIVE: (Duration, Duration) = (Duration::from_secs(21), Duration::from_secs(5));

/// The reason why creating a client cannot fail.
const BUILT: &str = "building a client with a preconfigured TLS backend cannot fail";

fn build(options: HttpOptions, tls: Option<ClientConfig>) -> reqwest::Client {
    // A client with a certificate or trusted CAs must never fall back to plain HTTP, even if it is given such a URL.
    let https_only = tls.is_some();
    builder(options, tls).https_only(https_only).build().expect(BUILT)
}

fn builder(options: HttpOptions, tls: Option<ClientConfig>) -> reqwest::ClientBuilder {
    let mut tls = tls.unwrap_or_else(no_roots_config);
    if options.separate_connections {
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    }
    let redirects = if options.redirects { Policy::default() } else { Policy::none() };
    reqwest::Client::builder()
        .redirect(redirects)
        .tls_backend_preconfigured(tls)
        .tls_info(options.certificates)
        .connect_timeout(options.connect)
        .pool_idle_timeout(options.idle)
        .http2_adaptive_window(true)
        // Without this, requests would still be sent over a half-open connection.
        .http2_keep_alive_interval(KEEP_ALIVE.0)
        .http2_keep_alive_timeout(KEEP_ALIVE.1)
        .no_proxy()
}
