use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::store_path::{PathHash, StorePath};

/// The granularity of mtimes. If a directory is read within this time of a change, a later change may get the same mtime and go unnoticed.
const MTIME_GRANULARITY: Duration = Duration::from_millis(50);

/// The names in a store's directory, by their hash.
#[derive(Debug, Default)]
pub(super) struct Index {
    names: HashMap<PathHash, StorePath>,
    /// The directory's modification time when it was last read. `None` if it was so recent that a later change could have
    /// the same time.
    as_of: Option<SystemTime>,
}

impl Index {
    /// Returns the path with this hash, if the directory has one.
    pub(super) fn find(&mut self, directory: &Path, hash: PathHash) -> io::Result<Option<StorePath>> {
        if let Some(found) = self.names.get(&hash) {
            // If the path has been removed, the caller notices that when it reads the path's metadata.
            return Ok(Some(found.clone()));
        }
        let modified = match std::fs::metadata(directory) {
            Ok(metadata) => metadata.modified()?,
            // Nix creates the directory with the first path.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        if self.as_of != Some(modified) {
            self.names.clear();
            for entry in std::fs::read_dir(directory)? {
                if let Some(path) = entry?.file_name().to_str().and_then(|name| name.parse::<StorePath>().ok())
                    && !path.as_str().ends_with(".lock")
                {
                    self.names.insert(path.hash(), path);
                }
            }
            let settled = SystemTime::now().duration_since(modified).is_ok_and(|age| age > MTIME_GRANULARITY);
            self.as_of = settled.then_some(modified);
        }
        Ok(self.names.get(&hash).cloned())
    }
}
