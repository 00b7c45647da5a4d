//! A process's certificate and the CAs that it trusts, in memory and on disk.

mod directory;
mod discovery;
mod discovery_result;
mod due;
mod join;
mod renewer;
mod shared;

use std::fmt;
use std::sync::Arc;

use icefield_api::KnownServer;
use icefield_pki::rustls::{ClientConfig, ServerConfig};
use icefield_pki::{
    Bundle, Chain, Credential, ExpectedPeer, Fingerprint, Identity, PeerPolicy, SharedPolicy, client_config_with,
    server_config,
};
use parking_lot::{Mutex, RwLock};

pub use self::directory::{IdentityDirectory, IdentityError};
pub(crate) use self::discovery::without_removed;
pub use self::discovery_result::{DiscoveryResult, ServerDiscovery, ServerList};
pub use self::join::{JoinError, JoiningMachine, join};
pub use self::renewer::CertRenewer;
pub use self::shared::SharedIdentity;
use crate::{Http, HttpOptions};

/// The trust settings and the certificate of this process. Both can be replaced while it runs. Clones share them.
#[derive(Clone)]
pub struct Keyring {
    inner: Arc<Inner>,
}

type Listener = Box<dyn Fn(&KeyringContent) + Send>;

struct Inner {
    content: RwLock<KeyringContent>,
    /// The policy of `content`, shared with the TLS connections.
    policy: SharedPolicy,
    /// The HTTP clients that use this keyring.
    clients: Mutex<Vec<(Http, ExpectedPeer)>>,
    /// Called after every change, one at a time.
    listener: Mutex<Option<Listener>>,
}

/// The content of a [`Keyring`].
#[derive(Debug, Clone)]
pub struct KeyringContent {
    /// The certificates of the trusted CAs.
    pub bundle: Bundle,
    /// The process's certificate and private key, if it has them.
    pub credential: Option<Credential>,
    /// The rules for rejecting otherwise valid certificates.
    pub policy: PeerPolicy,
    /// The cluster's servers by name, as a majority of them last reported; empty before the first [`Keyring::discover`].
    pub servers: Vec<KnownServer>,
}

impl KeyringContent {
    /// Creates the content from a bundle and a credential, without revoked certificates.
    pub fn new(bundle: Bundle, credential: Option<Credential>) -> Self {
        Self { bundle, credential, policy: PeerPolicy::default(), servers: Vec::new() }
    }

    /// Returns the URLs at which servers may be reached: those of the known servers, followed by the others of `named`.
    pub fn urls(&self, named: &[String]) -> Vec<String> {
        KnownServer::urls(&self.servers, named)
    }
}

impl Keyring {
    /// Creates a keyring with this content.
    pub fn new(content: KeyringContent) -> Self {
        Self::with(content, None)
    }

    /// Creates a keyring that calls `listener` after every change.
    pub fn with_listener(content: KeyringContent, listener: impl Fn(&KeyringContent) + Send + 'static) -> Self {
        Self::with(content, Some(Box::new(listener)))
    }

    fn with(content: KeyringContent, listener: Option<Listener>) -> Self {
        let policy = SharedPolicy::default();
        policy.set(content.policy.clone());
        Self {
            inner: Arc::new(Inner {
                content: RwLock::new(content),
                policy,
                clients: Mutex::default(),
                listener: listener.into(),
            }),
        }
    }

    /// Returns the current content.
    pub fn content(&self) -> KeyringContent {
        self.inner.content.read().clone()
    }

    /// Changes the content. New connections use the new one.
    ///
    /// Clients close their existing connections if the certificate or the bundle has changed, or if a server was
    /// revoked. They keep them if only a node was revoked: otherwise all machines of a large fleet would reconnect each
    /// time that a node leaves.
    pub fn update(&self, change: impl FnOnce(&mut KeyringContent)) {
        let (before, content) = {
            let mut content = self.inner.content.write();
            let before = content.clone();
            change(&mut content);
            self.inner.policy.set(content.policy.clone());
            (before, content.clone())
        };
        let chain =
            |content: &KeyringContent| content.credential.as_ref().map(|credential| credential.chain().fingerprint());
        let is_same = before.bundle == content.bundle
            && chain(&before) == chain(&content)
            && before.policy.revoked.servers().eq(content.policy.revoked.servers());
        if !is_same {
            for (client, expect) in &*self.inner.clients.lock() {
                client.replace(self.client_config(expect.clone()));
            }
        }
        if let Some(listener) = &*self.inner.listener.lock() {
            // The current content is passed, because a later change may have been faster. The listener must never get
            // an older one after a newer one.
            listener(&self.content());
        }
    }

    /// Replaces the rules for rejecting certificates. Existing connections are not affected.
    pub fn set_policy(&self, policy: PeerPolicy) {
        let mut content = self.inner.content.write();
        self.inner.policy.set(policy.clone());
        content.policy = policy;
    }

    /// Creates an HTTP client whose connections follow the keyring. The keyring keeps it, so callers should reuse one
    /// client and not create many.
    pub fn http(&self, options: HttpOptions, expect: ExpectedPeer) -> Http {
        let http = Http::new(options, Some(self.client_config(expect.clone())));
        self.inner.clients.lock().push((http.clone(), expect));
        http
    }

    /// Returns the current TLS configuration for connecting to `expect`.
    pub fn client_config(&self, expect: ExpectedPeer) -> ClientConfig {
        let KeyringContent { bundle, credential, .. } = self.content();
        client_config_with(&bundle, credential.as_ref(), expect, self.inner.policy.clone())
    }

    /// Returns the current TLS configuration for listening; `None` if there is no certificate.
    pub fn server_config(&self) -> Option<Arc<ServerConfig>> {
        let KeyringContent { bundle, credential, .. } = self.content();
        credential.map(|credential| server_config(&bundle, &credential))
    }

    /// Returns a function that calls [`Self::server_config`], for a listener that must follow renewals.
    pub fn server_configs(&self) -> Arc<dyn Fn() -> Option<Arc<ServerConfig>> + Send + Sync> {
        let keyring = self.clone();
        Arc::new(move || keyring.server_config())
    }

    /// Returns true if a CA is trusted now. A connection outlasts the trust that it was opened with.
    pub fn trusts(&self, authority: Fingerprint) -> bool {
        self.inner.content.read().bundle.contains(authority)
    }

    /// Returns the identity of a client from its certificate chain, which TLS has verified with [`Keyring::server_config`]; `None` if the
    /// certificate is rejected.
    pub fn member(&self, shown: &Chain) -> Option<Identity> {
        if !self.trusts(shown.authority()) {
            return None;
        }
        let checked = self.inner.policy.get().check(shown.certificates().first()?);
        checked.inspect_err(|error| tracing::debug!(%error, "rejected a client certificate")).ok()
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyring").field(&self.content()).finish()
    }
}
