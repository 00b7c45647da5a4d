//! A pull-through cache: fetches paths from other caches, nearest first, verifies their signature and hash while streaming, and stores
//! them.
//!
//! Concurrent requests for a path share one download. NARs are stored uncompressed, so every node has identical bytes, and an
//! interrupted download can resume from another node.

mod download;
mod source;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use self::download::Download;
pub(crate) use self::download::Reader;
pub use self::source::Source;
use crate::directory::Directory;
use crate::narinfo::NarInfo;
use crate::packages::MAX_PACKAGE_SIZE;
use crate::signature::PublicKey;
use crate::store_path::{PathHash, StoreDir, StorePath};

/// The header that lists the peers that have forwarded a request, for loop detection.
pub(crate) const VIA_HEADER: &str = "icefield-via";
/// The header with the closure that a requested path belongs to.
pub(crate) const CLOSURE_HEADER: &str = "icefield-closure";
/// The timeout for the first bytes of a NAR, after which the requesting peer is told to retry.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of source errors that are retained.
const MAX_SOURCE_ERRORS: usize = 16;
/// The maximum number of peers that may forward a request.
const MAX_HOPS: usize = 16;
/// The TTL of a cached lookup miss.
const NEGATIVE_TTL: Duration = Duration::from_secs(1);
/// The TTL of a cached narinfo.
const POSITIVE_TTL: Duration = Duration::from_secs(600);
/// The capacity of the narinfo cache.
const NARINFO_CACHE_SIZE: usize = 20_000;

/// Fetches paths from other caches and keeps them in a directory.
pub struct Fetcher {
    directory: Arc<Directory>,
    peers: Option<Peers>,
    upstreams: Vec<Arc<Source>>,
    trusted: Vec<PublicKey>,
    /// See [`Self::pin`].
    pinned: Mutex<HashMap<PathHash, Arc<NarInfo>>>,
    lookups: Mutex<HashMap<PathHash, Lookup>>,
    lookup_cache: Mutex<HashMap<PathHash, (Instant, Option<LocatedPath>)>>,
    downloads: Mutex<HashMap<PathHash, Arc<Download>>>,
    packages: bool,
    /// Limits concurrent downloads.
    download_permits: Semaphore,
    reserve: u64,
    source_errors: Mutex<Vec<String>>,
}

/// The nodes that are asked before the upstreams.
#[derive(Debug)]
pub struct Peers {
    own_name: String,
    sources: Vec<Arc<Source>>,
}

impl Peers {
    /// Creates the peers of the node `name`, nearest first.
    pub fn new(name: impl Into<String>, sources: impl IntoIterator<Item = Source>) -> Self {
        Self { own_name: name.into(), sources: sources.into_iter().map(Arc::new).collect() }
    }
}

/// Options for downloads.
#[derive(Debug, Clone, Copy)]
pub struct FetchOptions {
    /// True if the paths are packages, which are content-addressed and need no signature.
    pub packages: bool,
    /// The maximum number of concurrent downloads. The rest are queued.
    pub max_concurrent: usize,
    /// The free space in bytes that downloads must leave on the disk.
    pub reserve: u64,
}

impl Default for FetchOptions {
    fn default() -> Self {
        Self { packages: false, max_concurrent: 1 << 10, reserve: 0 }
    }
}

type Lookup = Shared<BoxFuture<'static, Result<Option<LocatedPath>, FetchError>>>;

/// A store path and the upstream cache or peer that has it.
#[derive(Debug, Clone)]
struct LocatedPath {
    info: Arc<NarInfo>,
    source: Arc<Source>,
}

/// An error fetching a store path.
#[derive(Debug, Clone, thiserror::Error)]
pub enum FetchError {
    /// No source was reachable, or the last one failed.
    #[error("{0}")]
    Sources(String),
    /// Every source sent corrupt data.
    #[error("cannot fetch {path}: {problem}")]
    BadData {
        /// The store path being fetched.
        path: String,
        /// The verification error.
        problem: String,
    },
    /// This machine cannot store the path, whichever source sends it.
    #[error("cannot store {path}: {source}")]
    Store {
        /// The store path being fetched.
        path: String,
        /// The underlying I/O error.
        #[source]
        source: Arc<io::Error>,
    },
    /// Too many downloads are queued.
    #[error("too many downloads are queued; retry in a second")]
    Busy,
}

impl Fetcher {
    /// Creates a fetcher that tries the peers first, if any, then the upstreams in order. It stores paths in `directory`, and accepts only
    /// those signed by a trusted key.
    pub fn new(
        options: FetchOptions,
        directory: Arc<Directory>,
        peers: Option<Peers>,
        upstreams: Vec<Source>,
        trusted: Vec<PublicKey>,
    ) -> Arc<Self> {
        Arc::new(Self {
            packages: options.packages,
            download_permits: Semaphore::new(options.max_concurrent.max(1)),
            reserve: options.reserve,
            source_errors: Mutex::default(),
            directory,
            peers,
            upstreams: upstreams.into_iter().map(Arc::new).collect(),
            trusted,
            pinned: Mutex::default(),
            lookups: Mutex::default(),
            lookup_cache: Mutex::default(),
            downloads: Mutex::default(),
        })
    }

    /// Pins narinfos that the caller trusts. Sources then supply only the NARs, which must match the pinned hashes.
    pub fn pin(&self, narinfos: impl IntoIterator<Item = NarInfo>) {
        let by_hash = narinfos.into_iter().map(|info| (info.path.hash(), Arc::new(info)));
        self.pinned.lock().extend(by_hash);
    }

    /// Returns the directory that keeps the fetched paths.
    pub fn directory(&self) -> &Arc<Directory> {
        &self.directory
    }

    /// Drains the reports of sources that sent bad data since the last call.
    pub fn source_errors(&self) -> Vec<String> {
        std::mem::take(&mut self.source_errors.lock())
    }

    /// Records that a source sent bad data, and backs off from it if it is a peer.
    fn report_bad_source(&self, source: &Source, path: &str, problem: &str) {
        tracing::warn!(source = source.url(), path, "{problem}");
        source.back_off();
        let mut source_errors = self.source_errors.lock();
        if source_errors.len() < MAX_SOURCE_ERRORS {
            source_errors.push(format!("{}: {path}: {problem}", source.url()));
        }
    }

    fn store_dir(&self) -> &StoreDir {
        &self.directory.info().store_dir
    }

    /// Fetches a path, unless the directory has it already. Afterwards its NAR is in the directory. Returns `None` if no
    /// source has the path.
    ///
    /// # Errors
    /// No source is reachable, or their data is corrupt.
    pub async fn fetch(self: &Arc<Self>, hash: PathHash) -> Result<Option<Arc<NarInfo>>, FetchError> {
        let here = || self.directory.narinfo(hash).ok().flatten().map(|kept| Arc::clone(&kept.info));
        if let Some(info) = here() {
            return Ok(Some(info));
        }
        let Some(info) = self.narinfo(hash, None).await? else { return Ok(None) };
        self.nar(&info, None).await?.done().await?;
        Ok(Some(here().unwrap_or(info)))
    }

    /// Returns the narinfo of a path that was fetched, or the one that other caches have for it.
    pub(crate) async fn narinfo(
        self: &Arc<Self>,
        hash: PathHash,
        via: Option<&str>,
    ) -> Result<Option<Arc<NarInfo>>, FetchError> {
        if let Ok(Some(kept)) = self.directory.narinfo(hash) {
            return Ok(Some(Arc::clone(&kept.info)));
        }
        if let Some(info) = self.pinned.lock().get(&hash) {
            return Ok(Some(Arc::clone(info)));
        }
        Ok(self.find(hash, via).await?.map(|found| found.info))
    }

    async fn find(self: &Arc<Self>, hash: PathHash, via: Option<&str>) -> Result<Option<LocatedPath>, FetchError> {
        if self.is_loop(via) {
            return self.query_sources(hash, self.upstreams.clone(), None).await;
        }
        if let Some((at, found)) = self.lookup_cache.lock().get(&hash)
            && at.elapsed() < if found.is_some() { POSITIVE_TTL } else { NEGATIVE_TTL }
        {
            return Ok(found.clone());
        }
        let lookup = {
            let mut lookups = self.lookups.lock();
            let query_sources = || {
                let this = Arc::clone(self);
                let via = self.extended_via(via);
                let query_sources = async move {
                    let found = this.query_sources(hash, this.sources(), via).await;
                    this.lookups.lock().remove(&hash);
                    if let Ok(found) = &found {
                        this.cache_lookup(hash, found.clone());
                    }
                    found
                };
                // Spawn a task, so that the lookup survives if the first client disconnects.
                let task = tokio::spawn(query_sources);
                async move { task.await.unwrap_or_else(|_| Err(FetchError::Sources("lookup was cancelled".into()))) }
                    .boxed()
                    .shared()
            };
            lookups.entry(hash).or_insert_with(query_sources).clone()
        };
        lookup.await
    }

    fn cache_lookup(&self, hash: PathHash, found: Option<LocatedPath>) {
        let mut known = self.lookup_cache.lock();
        if known.len() >= NARINFO_CACHE_SIZE {
            known.clear();
        }
        known.insert(hash, (Instant::now(), found));
    }

    /// Queries the sources in order until one has the path with a trusted signature.
    async fn query_sources(
        &self,
        hash: PathHash,
        sources: Vec<Arc<Source>>,
        via: Option<String>,
    ) -> Result<Option<LocatedPath>, FetchError> {
        let mut failed = None;
        for source in sources {
            match source.narinfo(hash, via.as_deref()).await {
                Ok(None) => {}
                // Another source may have it with a supported compression.
                Ok(Some(info)) if !info.compression.is_supported() => {
                    tracing::debug!(source = source.url(), %hash, "skipping source: unsupported compression {}", info.compression);
                }
                Ok(Some(info)) => match self.rejection_reason(hash, &info) {
                    None => {
                        let info = Arc::new(info.unpacked());
                        return Ok(Some(LocatedPath { info, source }));
                    }
                    Some(problem) => {
                        self.report_bad_source(&source, info.path.as_str(), &problem);
                        failed = Some(format!("{}: {problem}", source.url()));
                    }
                },
                Err(problem) => {
                    tracing::debug!(source = source.url(), %hash, "{problem}");
                    // Peers come and go, so only failures of upstreams are reported.
                    if self.upstreams.iter().any(|upstream| Arc::ptr_eq(upstream, &source)) {
                        failed = Some(format!("{}: {problem}", source.url()));
                    }
                }
            }
        }
        failed.map_or(Ok(None), |problem| Err(FetchError::Sources(problem)))
    }

    /// Returns a disk-full error if writing `size` bytes would use the reserved space.
    fn check_space(&self, size: u64) -> io::Result<()> {
        match self.reserve > 0 && self.directory.free_disk_bytes()? < size.saturating_add(self.reserve) {
            true => Err(rustix::io::Errno::NOSPC.into()),
            false => Ok(()),
        }
    }

    /// Returns the reason to reject a source's narinfo, if there is one.
    fn rejection_reason(&self, hash: PathHash, info: &NarInfo) -> Option<String> {
        if info.path.hash() != hash {
            return Some("narinfo describes a different path".into());
        }
        if info.store_dir != *self.store_dir() {
            return Some(format!("narinfo is for store {}, expected {}", info.store_dir, self.store_dir()));
        }
        if self.packages {
            if info.nar_size > MAX_PACKAGE_SIZE {
                return Some(format!("package exceeds the limit of {} MiB", MAX_PACKAGE_SIZE >> 20));
            }
            if info.path != StorePath::of_package(info.nar_hash) || !info.references.is_empty() {
                return Some("content hash does not match the package name".into());
            }
        } else if !info.is_signed_by(&self.trusted) {
            let keys: Vec<&str> = self.trusted.iter().map(PublicKey::name).collect();
            return Some(format!("not signed by a trusted key ({})", keys.join(", ")));
        }
        info.file_name().is_none().then(|| format!("NAR URL {:?} is outside nar/", info.url))
    }

    /// Starts downloading the NAR of a path, or joins an in-flight download. Returns a reader for it.
    pub(crate) async fn nar(self: &Arc<Self>, info: &Arc<NarInfo>, via: Option<&str>) -> Result<Reader, FetchError> {
        let hash = info.path.hash();
        if self.is_loop(via) {
            return Err(FetchError::Sources("request loop between peers".into()));
        }
        let known = self.lookup_cache.lock().get(&hash).and_then(|one| one.1.clone());
        let download = {
            let mut downloads = self.downloads.lock();
            let begin = || {
                let mut sources = self.sources();
                // The source whose narinfo was accepted is queried first.
                if let Some(known) = &known {
                    sources.retain(|source| !Arc::ptr_eq(source, &known.source));
                    sources.insert(0, Arc::clone(&known.source));
                }
                let download = Arc::new(Download::new(Arc::clone(info)));
                let this = Arc::clone(self);
                let running = Arc::clone(&download);
                let via = self.extended_via(via);
                tokio::spawn(async move {
                    running.run(&this, sources, via).await;
                    this.downloads.lock().remove(&hash);
                });
                download
            };
            Arc::clone(downloads.entry(hash).or_insert_with(begin))
        };
        match via {
            Some(_) => timeout(FIRST_BYTES_TIMEOUT, download.reader()).await.unwrap_or(Err(FetchError::Busy)),
            None => download.reader().await,
        }
    }

    /// Returns the sources of a path, nearest first.
    fn sources(&self) -> Vec<Arc<Source>> {
        let peers = self.peers.iter().flat_map(|peers| peers.sources.iter().cloned());
        peers.chain(self.upstreams.iter().cloned()).collect()
    }

    /// True if this node has already forwarded the request, or the hop limit is exceeded.
    fn is_loop(&self, via: Option<&str>) -> bool {
        let (Some(peers), Some(via)) = (&self.peers, via) else { return false };
        via.split(',').any(|name| name == peers.own_name) || via.split(',').count() >= MAX_HOPS
    }

    /// Returns the value of the `VIA_HEADER` header for further requests: the peers that the request has passed, and this
    /// node.
    fn extended_via(&self, via: Option<&str>) -> Option<String> {
        let own = &self.peers.as_ref()?.own_name;
        Some(via.map_or_else(|| own.to_owned(), |via| format!("{via},{own}")))
    }
}

impl std::fmt::Debug for Fetcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Fetcher")
            .field("peers", &self.peers)
            .field("upstreams", &self.upstreams)
            .finish_non_exhaustive()
    }
}
