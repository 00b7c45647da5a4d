use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::time::{Duration, SystemTime};

use rustix::fs::FlockOperation;

use super::{Directory, is_older};
use crate::store_path::PathHash;

impl Directory {
    /// Removes the paths that are neither `needed` nor newer than `grace`, and returns their number. References are not followed, because
    /// packages have none. In-flight downloads still complete.
    ///
    /// # Errors
    /// The directory or a narinfo cannot be read, and nothing was removed; or a file cannot be removed. In both cases, all
    /// remaining paths are complete.
    pub fn collect(&self, needed: &HashSet<PathHash>, grace: Duration) -> io::Result<usize> {
        let _lock = self.lock(FlockOperation::LockExclusive)?;
        let mut garbage = Vec::new();
        let mut kept_nars = HashSet::new();
        for hash in self.hashes()? {
            let file = self.path.join(format!("{hash}.narinfo"));
            let unread = |error: io::Error| {
                io::Error::new(error.kind(), format!("cannot read {hash}.narinfo: {error}; nothing was removed"))
            };
            if !needed.contains(&hash) && is_older(fs::metadata(&file).map_err(unread)?.modified()?, grace) {
                garbage.push(file);
                continue;
            }
            match self.narinfo(hash) {
                Ok(kept) => kept_nars.extend(kept.and_then(|kept| kept.info.file_name().map(str::to_owned))),
                // A corrupt narinfo leads to no NAR.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
                // It may name any NAR, so nothing can be removed safely.
                Err(error) => return Err(unread(error)),
            }
        }
        // The narinfos are removed first, so that none ever exists without its NAR.
        garbage.iter().try_for_each(fs::remove_file)?;
        super::sync(&self.path)?;
        for entry in fs::read_dir(self.path.join("nar"))? {
            let entry = entry?;
            let is_kept = entry.file_name().to_str().is_none_or(|name| kept_nars.contains(name));
            if !is_kept && is_older(entry.metadata()?.modified()?, grace) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(garbage.len())
    }

    /// Resets the age of a path to protect it from garbage collection. Returns false if the path is not in the cache.
    pub(crate) fn renew(&self, hash: PathHash) -> io::Result<bool> {
        match File::options().append(true).open(self.path.join(format!("{hash}.narinfo"))) {
            Ok(file) => file.set_modified(SystemTime::now()).map(|()| true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}
