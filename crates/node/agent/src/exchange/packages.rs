use std::fs::File;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use icefield_cache::{Fetcher, Packages, StoreDir};
use icefield_spec::StorePath;
use tokio::task::spawn_blocking;

use super::{Exchange, PACKAGE_LOOKUP_TIMEOUT};

/// An error while fetching or unpacking a package.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PackageError {
    #[error("cannot store downloads on this node; see the agent's log")]
    NoStorage,
    #[error("not found on any server; run `icefield apply FILE` to upload them")]
    NotFound,
    #[error("the download was deleted before it was unpacked")]
    Deleted,
    #[error(transparent)]
    Other(Box<dyn std::error::Error + Send + Sync>),
}

impl PackageError {
    pub(crate) fn other(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Other(error.into())
    }
}

impl Exchange {
    /// Fetches a package, from other nodes if possible, and returns its NAR. [`Self::close`] deletes that again.
    ///
    /// # Errors
    /// No peer or server has the package, or it cannot be stored.
    pub(crate) async fn fetch_package(&self, path: &StorePath) -> Result<File, PackageError> {
        let parsed = StoreDir::packages().path(path.as_str()).map_err(PackageError::other)?;
        let hash = parsed.hash();
        let fetcher = {
            let _guard = self.start_lock.lock().await;
            // Another node may have asked for it first.
            let known = self.downloads().get(&hash).map(|one| Arc::clone(&one.fetcher));
            match known {
                Some(fetcher) => Some(fetcher),
                None if !self.has_peers => self.begin(hash, path, &Default::default()).map(|download| download.fetcher),
                None => {
                    let peers = self.find_peers(hash, PACKAGE_LOOKUP_TIMEOUT).await.unwrap_or_default();
                    self.begin(hash, path, &peers).map(|download| download.fetcher)
                }
            }
        };
        let fetcher = fetcher.ok_or(PackageError::NoStorage)?;
        let fetched = fetcher.fetch(hash).await.map_err(PackageError::other)?;
        fetched.ok_or(PackageError::NotFound)?;
        let packages = Packages::from_directory(Arc::clone(fetcher.directory()));
        let opened = spawn_blocking(move || packages.open_nar(&parsed)).await.map_err(PackageError::other)?;
        let (nar, _) = opened.map_err(PackageError::other)?.ok_or(PackageError::Deleted)?;
        Ok(nar)
    }

    /// Starts repacking a locally unpacked package for peers. The returned future waits for it to finish.
    pub(super) fn repack_local(&self, fetcher: &Fetcher, path: &StorePath) -> BoxFuture<'static, ()> {
        let directory = self.packages.path(path.base_name());
        let packages = Packages::from_directory(Arc::clone(fetcher.directory()));
        let packed = spawn_blocking(move || {
            if directory.exists() { packages.pack(&directory, &mut |_| true).map(drop) } else { Ok(()) }
        });
        let path = path.clone();
        Box::pin(async move {
            match packed.await {
                Ok(Ok(())) => {}
                // The other node gets it from somewhere else.
                Ok(Err(error)) => tracing::warn!(%path, %error, "cannot pack a package for a peer"),
                Err(error) => tracing::debug!(%error, "archiving the package for a peer was aborted"),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::hash_of;
    use super::*;

    #[test]
    fn a_package_has_the_same_hash_for_servers_and_nodes() {
        let path: StorePath =
            format!("{}/0123456789abcdfghijklmnpqrsvwxyz-0123456789abcdfghijk", StorePath::PACKAGE_STORE_DIR)
                .parse()
                .unwrap();
        assert_eq!(hash_of(&path), Some(StoreDir::packages().path(path.as_str()).unwrap().hash()));
    }
}
