//! Peer-to-peer distribution of closures and packages. This node serves what is in its store and what it is currently downloading. It
//! fetches missing paths from the peers that the leader names, nearest first. A closure from any source must be signed by a trusted key, or
//! match the servers' manifest. Packages need no signature, because they are content-addressed.

mod local_cache;
pub(crate) mod packages;
mod peer_security;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use icefield_api::{ClosureManifest, ClosurePeers};
use icefield_cache::{
    Cache, CacheInfo, Closures, Directory, FetchOptions, Fetcher, Limits, Nix, NixStore, PathHash, Peers, PublicKey,
    SecretKey, Server, Source, StoreDir, UnpackedPackages, manifest_narinfos,
};
use icefield_fs::untrusted::remove_tree;
use icefield_nix::{NixConfig, Sources};
use icefield_runtime::data::DataDir;
use icefield_spec::{Name, StorePath};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout};

pub(crate) use self::local_cache::LocalCache;
use self::peer_security::PeerSecurity;
use crate::Security;
use crate::servers::Servers;

/// The settings for exchanging closures with other nodes.
#[derive(Debug, Clone)]
pub struct ExchangeConfig {
    /// The address on which closures are served, only to nodes and servers of the cluster; port 0 takes a free one.
    pub listen: SocketAddr,
    /// A PEM file with the CAs that are trusted for caches behind `https://`.
    pub authorities: PathBuf,
}

/// The limits on concurrent NAR uploads and on connections.
const MAX_UPLOADS: usize = 16;
const MAX_CONNECTIONS: usize = 256;
/// The maximum number of concurrent NAR downloads.
const MAX_DOWNLOADS: usize = 4;
/// The timeout for looking up the peers that have a closure. After it, only the configured binary caches are used.
const PEER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The peer lookup timeout for a package. It is longer, because the fallback is to download from the servers, which are already busy then.
const PACKAGE_LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before a peer lookup is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time to remember that this node does not need a closure, before checking with the servers again.
const NEGATIVE_CACHE_TTL: Duration = Duration::from_secs(5);
/// The time to keep a download that peers requested but this node has not used.
const UNUSED_TTL: Duration = Duration::from_secs(1800);

/// The peer-to-peer closure exchange and its in-flight downloads.
pub(crate) struct Exchange {
    node: Name,
    /// True if this node fetches from other nodes.
    has_peers: bool,
    servers: Servers,
    sources: Sources,
    trusted: Vec<PublicKey>,
    peer_security: PeerSecurity,
    directory: PathBuf,
    /// The packages that are unpacked here.
    packages: UnpackedPackages,
    downloads: Mutex<HashMap<PathHash, Download>>,
    /// Closures that peers requested but this node does not need, each with the time of that result.
    negative_cache: Mutex<HashMap<PathHash, Instant>>,
    /// Serializes the start of downloads.
    start_lock: tokio::sync::Mutex<()>,
}

/// A closure that is being fetched.
#[derive(Clone)]
struct Download {
    fetcher: Arc<Fetcher>,
    /// The task that archives a locally unpacked package for peers. Until it finishes, the fetcher would download the package again.
    packing: Option<Shared<BoxFuture<'static, ()>>>,
    since: Instant,
    /// The public key with which `nix` verifies the manifest's paths, if any.
    key: Option<PublicKey>,
}

impl Exchange {
    /// Creates the exchange. Downloads are staged in `dirs` until they are in the store. Without a `config`, peer-to-peer distribution is
    /// disabled, and packages come only from the servers.
    pub(crate) fn new(
        node: Name,
        servers: Servers,
        sources: Sources,
        security: Security,
        config: Option<&ExchangeConfig>,
        dirs: &DataDir,
    ) -> Arc<Self> {
        let directory = dirs.fetching();
        let packages = dirs.packages();
        // Closures that a previous agent was fetching are fetched from the beginning.
        if let Err(error) = remove_tree(&directory) {
            tracing::warn!(%error, directory = %directory.display(), "cannot delete partial closure downloads");
        }
        let parse = |key: &String| match key.parse() {
            Ok(key) => Some(key),
            Err(error) => {
                tracing::warn!(key, "ignoring this key for closures from peers: {error}");
                None
            }
        };
        let trusted = sources.trusted_keys.iter().filter_map(parse).collect();
        let authorities = config.map(|config| config.authorities.clone()).unwrap_or_default();
        let peer_security = PeerSecurity::new(security, authorities);
        let downloads = Mutex::default();
        let negative_cache = Mutex::default();
        let start_lock = tokio::sync::Mutex::default();
        Arc::new(Self {
            node,
            has_peers: config.is_some(),
            servers,
            sources,
            trusted,
            peer_security,
            directory,
            packages,
            downloads,
            negative_cache,
            start_lock,
        })
    }

    /// Serves what the store of `nix` has, if there is one, and what this node is fetching, until it is cancelled.
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener, nix: Option<NixConfig>) {
        let dir = nix.as_ref().and_then(|nix| nix.store_directory().parse::<StoreDir>().ok()).unwrap_or_default();
        let store = nix.map(|nix| {
            let real = nix.physical_directory();
            Arc::new(NixStore::new(Nix::new(nix.program, nix.store), dir.clone(), real))
        });
        let security = self.peer_security.serving(&self.node);
        let info = CacheInfo { store_dir: dir, ..CacheInfo::default() };
        let limits = Limits {
            nar_transfers: MAX_UPLOADS,
            connections: MAX_CONNECTIONS,
            clear_when_idle: true,
            ..Limits::default()
        };
        let cache = Cache { info, store, closures: Some(self.clone()), limits, ..Cache::default() };
        let sweep = async move {
            loop {
                tokio::time::sleep(UNUSED_TTL).await;
                let _guard = self.start_lock.lock().await;
                self.delete_unused();
            }
        };
        match Server::from_listener(listener, cache) {
            Ok(server) => server.run_until(security, sweep).await,
            Err(error) => tracing::error!(%error, "cannot serve closures to peers"),
        }
    }

    /// Begins to fetch a closure for this node; `nix` gets it through the returned cache. Returns `None` if there is no source except those
    /// that `nix` must ask itself.
    pub(crate) async fn open(&self, path: &StorePath) -> Option<LocalCache> {
        let hash = hash_of(path)?;
        let Download { fetcher, key, .. } = {
            let _guard = self.start_lock.lock().await;
            let peers = self.find_peers(hash, PEER_LOOKUP_TIMEOUT).await.unwrap_or_default();
            let is_asked = |url: &String| peer_security::direct_url(url).is_some();
            let has_sources = !peers.peers.is_empty() || self.sources.substituters.iter().any(is_asked);
            if peers.manifest.is_none() && !(self.has_peers && has_sources) {
                return None;
            }
            self.begin(hash, path, &peers)?
        };
        let mut sources = self.sources.clone();
        sources.trusted_keys.extend(key.map(|key| key.to_string()));
        match LocalCache::open(fetcher, &sources).await {
            Ok(cache) => Some(cache),
            Err(error) => {
                tracing::warn!(%path, %error, "cannot fetch the closure from peers");
                None
            }
        }
    }

    /// Deletes the fetched data of a closure, because the closure is in the store now.
    pub(crate) fn close(&self, path: &StorePath) {
        let Some(hash) = hash_of(path) else { return };
        self.downloads().remove(&hash);
        self.clear(hash);
    }

    /// Asks the leader which nodes have a closure. Returns `None` if it does not respond within `time_limit`.
    async fn find_peers(&self, hash: PathHash, time_limit: Duration) -> Option<ClosurePeers> {
        let ask = async {
            loop {
                match self.servers.client().closure_peers(&self.node, hash.as_str()).await {
                    Ok(peers) if self.has_peers => return Some(peers),
                    Ok(peers) => return Some(ClosurePeers { peers: Vec::new(), ..peers }),
                    Err(error) => {
                        tracing::debug!(%hash, %error, "cannot look up peers for the closure");
                        if !error.is_transient() {
                            return None;
                        }
                    }
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        timeout(time_limit, ask).await.ok()?
    }

    fn begin(&self, hash: PathHash, path: &StorePath, peers: &ClosurePeers) -> Option<Download> {
        let packages = path.is_package();
        let manifest = peers.manifest.as_ref();
        if self.trusted.is_empty() && !packages && manifest.is_none() {
            return None;
        }
        self.delete_unused();
        let dir: StoreDir = Path::new(path.as_str()).parent()?.to_str()?.parse().ok()?;
        let directory = match Directory::open(self.directory.join(hash.as_str()), Some(&dir)) {
            Ok(directory) => Arc::new(directory),
            Err(error) => {
                tracing::warn!(%error, "cannot fetch closures from peers");
                return None;
            }
        };
        let sources = peers.peers.iter().filter_map(|peer| self.peer_security.peer(peer, hash));
        let peers = Peers::new(self.node.as_str(), sources);
        let upstreams = if packages || manifest.is_some() {
            self.peer_security.servers(&self.servers.client().servers()).into_iter().map(Source::by_content).collect()
        } else {
            self.peer_security.upstreams(&self.sources)
        };
        let options = FetchOptions { packages, max_concurrent: MAX_DOWNLOADS, ..FetchOptions::default() };
        let fetcher = Fetcher::new(options, directory, Some(peers), upstreams, self.trusted.clone());
        let packing = packages.then(|| self.repack_local(&fetcher, path).shared());
        let key = manifest.map(|manifest| pin(&fetcher, manifest)).transpose();
        let key = key.inspect_err(|error| tracing::warn!(%path, %error, "cannot use the closure's manifest")).ok()?;
        let download = Download { key, fetcher, packing, since: Instant::now() };
        self.downloads().insert(hash, download.clone());
        Some(download)
    }

    /// Deletes downloads that peers requested but this node never used.
    fn delete_unused(&self) {
        let mut downloads = self.downloads();
        let unused = |one: &Download| one.since.elapsed() > UNUSED_TTL && Arc::strong_count(&one.fetcher) == 1;
        let unused: Vec<PathHash> = downloads.iter().filter(|(_, one)| unused(one)).map(|(hash, _)| *hash).collect();
        for hash in unused {
            downloads.remove(&hash);
            self.clear(hash);
        }
    }

    fn clear(&self, hash: PathHash) {
        // A file that is being sent is open, so the other node still gets all of it.
        if let Err(error) = remove_tree(&self.directory.join(hash.as_str())) {
            tracing::warn!(%hash, %error, "cannot delete a closure download; will retry when the agent restarts");
        }
    }

    fn downloads(&self) -> MutexGuard<'_, HashMap<PathHash, Download>> {
        self.downloads.lock()
    }

    /// Returns the download of a closure that another node asks for, if this node needs that closure as well. If necessary, it
    /// begins to fetch it.
    async fn download_for_peer(&self, hash: PathHash) -> Option<Download> {
        let known = || self.downloads().get(&hash).cloned();
        if let Some(download) = known() {
            return Some(download);
        }
        let _guard = self.start_lock.lock().await;
        if let Some(download) = known() {
            return Some(download);
        }
        {
            let mut negative_cache = self.negative_cache.lock();
            negative_cache.retain(|_, since| since.elapsed() < NEGATIVE_CACHE_TTL);
            if negative_cache.contains_key(&hash) {
                return None;
            }
        }
        let peers = self.find_peers(hash, PEER_LOOKUP_TIMEOUT).await?;
        let Some(path) = &peers.path else {
            self.negative_cache.lock().insert(hash, Instant::now());
            return None;
        };
        self.begin(hash, path, &peers)
    }
}

impl Closures for Exchange {
    fn fetcher(&self, hash: PathHash) -> BoxFuture<'_, Option<Arc<Fetcher>>> {
        Box::pin(async move {
            let download = self.download_for_peer(hash).await?;
            if let Some(packing) = download.packing {
                packing.await;
            }
            Some(download.fetcher)
        })
    }
}

impl std::fmt::Debug for Exchange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Exchange").field("node", &self.node).finish_non_exhaustive()
    }
}

/// Pins `fetcher` to the paths of `manifest`. Nix requires signatures, so they are signed with an ephemeral key, whose public half is
/// returned.
fn pin(fetcher: &Fetcher, manifest: &ClosureManifest) -> std::io::Result<PublicKey> {
    let key = SecretKey::generate("icefield-cluster").map_err(std::io::Error::other)?;
    let mut narinfos = manifest_narinfos(manifest)?;
    narinfos.iter_mut().for_each(|info| info.sign(&key));
    fetcher.pin(narinfos);
    Ok(key.public())
}

fn hash_of(path: &StorePath) -> Option<PathHash> {
    path.base_name().get(..32)?.parse().ok()
}
