use std::io;
use std::sync::Arc;

use icefield_cache::{Cache, CacheInfo, Fetcher, Security, Server, StoreDir};
use icefield_nix::Sources;
use tokio::task::AbortHandle;

use super::peer_security::direct_url;

/// A loopback binary cache that serves a closure to `nix`. Dropping it stops the server.
pub(crate) struct LocalCache {
    fetcher: Arc<Fetcher>,
    sources: Sources,
    serving: AbortHandle,
}

/// The substituter priority, which makes `nix` try this cache first.
const PRIORITY: u32 = 1;

impl LocalCache {
    /// Opens a cache with the closure that `fetcher` gets. `sources` are the sources that `nix` uses otherwise.
    pub(super) async fn open(fetcher: Arc<Fetcher>, sources: &Sources) -> io::Result<Self> {
        let info = CacheInfo { priority: PRIORITY, ..fetcher.directory().info().clone() };
        let directory = Some(Arc::clone(fetcher.directory()));
        let cache = Cache { info, directory, fetcher: Some(Arc::clone(&fetcher)), ..Cache::default() };
        let server = Server::bind(([127, 0, 0, 1], 0).into(), cache).await?;
        let mut url = format!("http://{}", server.address());
        let dir = &fetcher.directory().info().store_dir;
        if *dir != StoreDir::default() {
            // Nix assumes that a cache is for the default store directory, unless its URL names another one.
            url.push_str(&format!("?store={dir}"));
        }
        let serving = tokio::spawn(server.run_until(Security::Plain, std::future::pending())).abort_handle();
        // Omit the caches that the fetcher already queries: if it cannot get a path from them, the next attempt bypasses this cache.
        let others = sources.substituters.iter().filter(|url| direct_url(url).is_none()).cloned();
        let substituters = std::iter::once(url).chain(others).collect();
        let sources = Sources { substituters, ignore_narinfo_cache: true, ..sources.clone() };
        Ok(Self { fetcher, sources, serving })
    }

    /// Returns the substituters for the first and the second fetch attempt. The first omits external caches: Nix contacts all caches up
    /// front, which takes over a minute without internet access. The second adds them, for paths too large for the cluster's cache.
    pub(crate) fn sources_per_attempt(&self) -> [Sources; 2] {
        [true, false].map(|exclusive| Sources { exclusive, ..self.sources.clone() })
    }

    /// Returns reports of invalid data that other nodes have sent.
    pub(crate) fn peer_problems(&self) -> Vec<String> {
        self.fetcher.source_errors()
    }
}

impl Drop for LocalCache {
    fn drop(&mut self) {
        self.serving.abort();
    }
}
