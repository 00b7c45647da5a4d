use std::sync::Arc;

use icefield_cache::{Cache, CacheInfo, Fetcher, Limits, Tokens};

/// Returns a cache that serves what `fetcher` gets, and accepts no uploads.
pub(super) fn read_only_cache(info: CacheInfo, fetcher: Option<Arc<Fetcher>>, limits: Limits) -> Cache {
    let directory = fetcher.as_ref().map(|fetcher| Arc::clone(fetcher.directory()));
    let keys = Vec::new();
    let trusted = Vec::new();
    let tokens = Tokens::default();
    Cache { info, directory, store: None, fetcher, closures: None, keys, trusted, tokens, limits }
}
