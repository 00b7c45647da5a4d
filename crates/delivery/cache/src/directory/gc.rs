use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::time::{Duration, SystemTime};

use rustix::fs::FlockOperation;
use serde::Serialize;

use super::{Directory, is_older};
use crate::store_path::PathHash;

/// Options for garbage collection.
#[derive(Debug, Clone)]
pub struct GcOptions {
    /// The GC roots, whose closures are kept. With `None`, paths are collected by age alone.
    pub roots: Option<Vec<PathHash>>,
    /// The minimum age of a path to be collected. The closures of newer paths are kept too, which gives an upload time to become reachable
    /// from a root.
    pub older_than: Duration,
    /// True to report what would be removed, without removing it.
    pub dry_run: bool,
}

/// The result of a garbage collection.
#[derive(Debug, Clone, Default, Serialize)]
pub struct GcReport {
    /// The removed paths, without their store directory.
    pub removed: Vec<String>,
    /// The number of retained paths.
    pub kept: usize,
    /// The number of bytes that were freed.
    pub freed_bytes: u64,
}

impl Directory {
    /// Collects garbage. In-flight downloads still complete. Uploads block until it finishes, and then fail if one of their references was
    /// collected.
    ///
    /// # Errors
    /// The directory or a narinfo cannot be read, and nothing was removed; or a file cannot be removed. In both cases, all
    /// remaining paths are complete.
    pub fn collect(&self, what: &GcOptions) -> io::Result<GcReport> {
        let _lock = self.lock(FlockOperation::LockExclusive)?;
        let hashes = self.hashes()?;
        let mut infos = HashMap::new();
        let mut stays: Vec<PathHash> = what.roots.clone().unwrap_or_default();
        for hash in &hashes {
            let name = format!("{hash}.narinfo");
            let unread = |error: io::Error| {
                io::Error::new(error.kind(), format!("cannot read {name}: {error}; nothing was removed"))
            };
            let file = fs::metadata(self.path.join(&name)).map_err(unread)?;
            if !is_older(file.modified()?, what.older_than) {
                stays.push(*hash);
            }
            match self.narinfo(*hash) {
                Ok(kept) => infos.extend(kept.map(|kept| (*hash, kept))),
                // The references of a corrupt narinfo are unknown. `verify` reports the damage.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
                // It may refer to any path, so nothing can be removed safely.
                Err(error) => return Err(unread(error)),
            }
        }
        let mut reached = HashSet::new();
        while let Some(hash) = stays.pop() {
            if reached.insert(hash)
                && let Some(kept) = infos.get(&hash)
            {
                stays.extend(kept.info.references.iter().map(crate::StorePath::hash));
            }
        }
        let mut collected = GcReport::default();
        let mut needed: HashSet<&str> = HashSet::new();
        for hash in &hashes {
            if reached.contains(hash) {
                collected.kept += 1;
                needed.extend(infos.get(hash).and_then(|kept| kept.info.file_name()));
            }
        }
        // The narinfos are removed first, so that none ever exists without its NAR.
        for hash in hashes.iter().filter(|hash| !reached.contains(hash)) {
            let name = infos.get(hash).map_or_else(|| hash.to_string(), |kept| kept.info.path.to_string());
            collected.removed.push(name);
            for ending in ["narinfo", "ls"] {
                collected.freed_bytes += self.remove(&format!("{hash}.{ending}"), what.dry_run)?;
            }
        }
        super::sync(&self.path)?;
        for entry in fs::read_dir(self.path.join("nar"))? {
            let entry = entry?;
            let name = entry.file_name();
            let Some(name) = name.to_str() else { continue };
            if !needed.contains(name) && is_older(entry.metadata()?.modified()?, what.older_than) {
                collected.freed_bytes += self.remove(&format!("nar/{name}"), what.dry_run)?;
            }
        }
        collected.removed.sort();
        Ok(collected)
    }

    /// Resets the age of a path to protect it from garbage collection. Returns false if the path is not in the cache.
    pub(crate) fn renew(&self, hash: PathHash) -> io::Result<bool> {
        match File::options().append(true).open(self.path.join(format!("{hash}.narinfo"))) {
            Ok(file) => file.set_modified(SystemTime::now()).map(|()| true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Removes a file, if it exists, and returns its size.
    fn remove(&self, name: &str, dry_run: bool) -> io::Result<u64> {
        let path = self.path.join(name);
        let size = match fs::metadata(&path) {
            Ok(file) => file.len(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            Err(error) => return Err(error),
        };
        if !dry_run {
            fs::remove_file(path)?;
        }
        Ok(size)
    }
}
