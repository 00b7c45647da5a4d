//! Pushes the closures of store paths to a cache.

mod destination;
mod foreign;
mod pack;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures_util::{StreamExt, stream};

pub use self::destination::Destination;
use self::pack::{Packed, pack};
use crate::narinfo::NarInfo;
use crate::signature::SecretKey;
use crate::store::{NixStore, QueryError};
use crate::store_path::StorePath;

/// The number of paths that are packed and uploaded concurrently.
const CONCURRENCY: usize = 4;

/// The options for copying paths into a cache.
#[derive(Debug)]
pub struct Push {
    /// The source store.
    pub store: Arc<NixStore>,
    /// The destination cache.
    pub to: Destination,
    /// The keys that sign the paths. Existing signatures are kept.
    pub keys: Vec<SecretKey>,
    /// The compression level of Zstandard, from 1 to 19. With `None`, NARs are not compressed.
    pub level: Option<i32>,
}

/// The result of pushing one store path to a cache.
#[derive(Debug, Clone)]
pub enum Pushed {
    /// The cache already had the path.
    AlreadyPresent(StorePath),
    /// The path was uploaded. Holds the file size in bytes.
    Sent(StorePath, u64),
}

/// An error pushing paths to a cache.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// The store cannot be queried.
    #[error(transparent)]
    Store(#[from] QueryError),
    /// A requested path is not in the store.
    #[error("{0} is not in the store")]
    NotInStore(String),
    /// A path cannot be packed.
    #[error("cannot pack {path}: {source}")]
    Pack {
        /// The store path being packed.
        path: StorePath,
        /// The underlying I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The cache does not accept the token.
    #[error("the cache rejected {path}: {status}")]
    Unauthorized {
        /// The rejected file.
        path: String,
        /// The status of the response, with its text.
        status: String,
    },
    /// The cache rejects a file.
    #[error("the cache rejected {path}: {problem}")]
    Rejected {
        /// The rejected file.
        path: String,
        /// The cache's response.
        problem: String,
    },
}

impl Push {
    /// Pushes the closures of `paths` to the cache, references first. Calls `on_pushed` for each path.
    ///
    /// # Errors
    /// Something cannot be read or is rejected. The cache keeps all paths that `on_pushed` was called for, so another
    /// attempt continues from there.
    pub async fn run(&self, paths: &[StorePath], on_pushed: &mut dyn FnMut(Pushed)) -> Result<(), PushError> {
        let closure = self.store.closure(paths).await?;
        if let Some(missing) = paths.iter().find(|path| !closure.contains_key(path)) {
            return Err(PushError::NotInStore(self.store.dir().join(missing)));
        }
        let order = topological_order(&closure);
        let mut packed = stream::iter(order.into_iter().map(|info| self.send_nar(info))).buffered(CONCURRENCY);
        while let Some(sent) = packed.next().await {
            match sent? {
                (info, None) => on_pushed(Pushed::AlreadyPresent(info.path.clone())),
                (info, Some(size)) => {
                    self.to.publish(&info).await?;
                    on_pushed(Pushed::Sent(info.path.clone(), size));
                }
            }
        }
        Ok(())
    }

    /// Sends the NAR of a path, unless the cache has the path.
    async fn send_nar(&self, info: &NarInfo) -> Result<(NarInfo, Option<u64>), PushError> {
        if self.to.has(info.path.hash()).await? {
            return Ok((info.clone(), None));
        }
        let path = info.path.clone();
        let real = self.store.real_path(info);
        let level = self.level;
        let packed = tokio::task::spawn_blocking(move || pack(&real, level)).await;
        let packed = packed.unwrap_or_else(|_| Err(std::io::Error::other("packing was cancelled")));
        let Packed { file, hashes, compression } = packed.map_err(|source| PushError::Pack { path, source })?;
        let mut info = info.clone();
        if let Some(problem) = hashes.mismatch(&NarInfo { file_hash: None, file_size: None, ..info.clone() }) {
            let source = std::io::Error::other(format!("store path is corrupt: {problem}"));
            return Err(PushError::Pack { path: info.path, source });
        }
        info.url = format!("nar/{}.nar{}", hashes.file_hash.base32(), compression.extension());
        info.file_hash = Some(hashes.file_hash);
        info.file_size = Some(hashes.file_size);
        info.compression = compression;
        for key in &self.keys {
            info.sign(key);
        }
        self.to.put_nar(&info, file, hashes.file_size).await?;
        Ok((info, Some(hashes.file_size)))
    }
}

/// Sorts the paths topologically, references first.
fn topological_order(closure: &HashMap<StorePath, NarInfo>) -> Vec<&NarInfo> {
    let mut order = Vec::new();
    let mut seen: HashSet<&StorePath> = HashSet::new();
    let mut names: Vec<&StorePath> = closure.keys().collect();
    names.sort();
    for name in names {
        // A stack instead of recursion. The flag is true once the references of a path are done.
        let mut stack = vec![(name, false)];
        while let Some((name, ready)) = stack.pop() {
            let Some(info) = closure.get(name) else { continue };
            if ready {
                order.push(info);
            } else if seen.insert(name) {
                stack.push((name, true));
                stack.extend(info.references.iter().filter(|other| !seen.contains(other)).map(|other| (other, false)));
            }
        }
    }
    order
}
