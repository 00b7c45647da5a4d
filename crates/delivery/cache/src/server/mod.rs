//! The read-only HTTP server of the cache, with the protocol that Nix uses.

mod body;
mod buffers;
mod client_limits;
mod connection;
mod limits;
mod range;
mod read;
mod response;
mod route;

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;

pub(crate) use self::body::Body;
pub use self::limits::Limits;
use crate::cache_info::CacheInfo;
use crate::directory::Directory;
use crate::fetch::Fetcher;
use crate::store::NixStore;
use crate::store_path::PathHash;

/// The sources and the limits of a cache server.
#[derive(Debug, Default)]
pub struct Cache {
    /// The cache metadata (`nix-cache-info`).
    pub info: CacheInfo,
    /// The directory that it serves.
    pub directory: Option<Arc<Directory>>,
    /// The Nix store that the cache serves.
    pub store: Option<Arc<NixStore>>,
    /// The pull-through fetcher for paths that are missing locally.
    pub fetcher: Option<Arc<Fetcher>>,
    /// The per-closure fetchers, for requests that name a closure.
    pub closures: Option<Arc<dyn Closures>>,
    /// The server's limits.
    pub limits: Limits,
}

/// Finds the fetchers of closures that this machine is fetching.
pub trait Closures: std::fmt::Debug + Send + Sync {
    /// Returns the fetcher of the closure whose path begins with `hash`, or `None` if this machine does not need that
    /// closure.
    fn fetcher(&self, hash: PathHash) -> BoxFuture<'_, Option<Arc<Fetcher>>>;
}

/// The transport security and client authentication mode.
pub enum Security {
    /// Unauthenticated plain HTTP.
    Plain,
    /// Plain HTTP on this machine only, with a local cluster's token in every request.
    Local(icefield_pki::LocalToken),
    /// mTLS, restricted to the nodes and servers of the cluster.
    Members(icefield_client::Keyring),
    /// TLS with any other certificate.
    Certificate(Arc<icefield_pki::rustls::ServerConfig>),
}

/// A cache server with a bound listener.
#[derive(Debug)]
pub struct Server {
    listener: tokio::net::TcpListener,
    address: SocketAddr,
    cache: Arc<Cache>,
}

impl Server {
    /// Listens on an address.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub async fn bind(address: SocketAddr, cache: Cache) -> std::io::Result<Self> {
        Self::from_listener(tokio::net::TcpListener::bind(address).await?, cache)
    }

    /// Uses a listener that exists already.
    ///
    /// # Errors
    /// The listener has no address.
    pub fn from_listener(listener: tokio::net::TcpListener, cache: Cache) -> std::io::Result<Self> {
        Ok(Self { address: listener.local_addr()?, listener, cache: Arc::new(cache) })
    }

    /// Returns the server's listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `end` completes, then drains in-flight requests.
    pub async fn run_until(self, security: Security, end: impl Future<Output = ()>) {
        connection::serve(self.listener, security, self.cache, end).await;
    }
}
