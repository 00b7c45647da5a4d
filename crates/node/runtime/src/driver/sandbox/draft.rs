//! Lets units be prepared side by side. Only those that need the same artifact, such as an image or a disk, wait for each other.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::{Condvar, Mutex};

use super::delete;

const EXTENSION: &str = "draft";

/// The directories of the drafts that exist in this process.
static CLAIMED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
static RELEASED: Condvar = Condvar::new();

/// The sole right to make an artifact, and a directory beside it to work in. The directory is deleted on drop.
pub(crate) struct Draft(PathBuf);

impl Draft {
    /// Waits until no other thread makes `artifact`. Returns `None` if it exists then.
    pub(crate) fn of_missing(artifact: &Path) -> io::Result<Option<Self>> {
        let path = artifact.with_added_extension(EXTENSION);
        let mut claimed = CLAIMED.lock();
        while !claimed.insert(path.clone()) {
            RELEASED.wait(&mut claimed);
        }
        drop(claimed);
        let draft = Self(path);
        if artifact.exists() {
            return Ok(None);
        }
        delete(&draft.0)?;
        fs::create_dir_all(&draft.0)?;
        Ok(Some(draft))
    }

    /// Returns the directory, which is empty at first.
    pub(crate) fn directory(&self) -> &Path {
        &self.0
    }

    /// Returns the finished artifacts in `directory`, and deletes the drafts that a killed agent has left there.
    pub(crate) fn sweep(directory: &Path) -> Vec<DirEntry> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let (drafts, finished): (Vec<_>, _) =
            entries.partition(|entry| entry.path().extension().is_some_and(|extension| extension == EXTENSION));
        for path in drafts.iter().map(DirEntry::path) {
            let is_abandoned = CLAIMED.lock().insert(path.clone());
            if is_abandoned {
                drop(Self(path));
            }
        }
        finished
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if let Err(error) = delete(&self.0) {
            tracing::warn!("{error}");
        }
        CLAIMED.lock().remove(&self.0);
        RELEASED.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_those_who_need_the_same_artifact_wait_for_each_other() {
        let directory = tempfile::tempdir().unwrap();
        let [large, small] = ["large.disk", "small.disk"].map(|name| directory.path().join(name));
        let draft = Draft::of_missing(&large).unwrap().unwrap();
        std::thread::scope(|threads| {
            let second = threads.spawn(|| Draft::of_missing(&large).unwrap().is_none());
            assert!(Draft::of_missing(&small).unwrap().is_some());
            fs::write(&large, "").unwrap();
            drop(draft);
            assert!(second.join().unwrap(), "it was made twice");
        });
    }

    #[test]
    fn sweep_deletes_only_the_drafts_that_nobody_works_on() {
        let directory = tempfile::tempdir().unwrap();
        let abandoned = directory.path().join("old.draft");
        fs::create_dir(&abandoned).unwrap();
        fs::write(directory.path().join("done"), "").unwrap();
        let draft = Draft::of_missing(&directory.path().join("new")).unwrap().unwrap();
        let finished: Vec<_> = Draft::sweep(directory.path()).iter().map(DirEntry::file_name).collect();
        assert_eq!(finished, ["done"]);
        assert!(draft.directory().exists() && !abandoned.exists());
    }
}
