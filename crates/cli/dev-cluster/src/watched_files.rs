use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// Files and directories that are polled for changes. A directory changes when an entry is added or removed.
#[derive(Debug)]
pub struct WatchedFiles {
    files: Vec<(PathBuf, Option<FileFingerprint>)>,
    /// The time of the next poll. Polling many files is slow, so it is rate limited.
    next: Instant,
}

/// Limits polling to 1/N of the elapsed time.
const TIME_BUDGET_DIVISOR: u32 = 20;
/// The time budget that every poll gets.
const MIN_TIME_BUDGET: Duration = Duration::from_millis(10);

/// The state of a file: its modification time and its length, which are cheap to check, and a hash of its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileFingerprint {
    mtime: SystemTime,
    length: u64,
    content: blake3::Hash,
}

impl WatchedFiles {
    /// Watches these files for changes from now on.
    pub fn new(files: impl IntoIterator<Item = PathBuf>) -> Self {
        Self { files: files.into_iter().map(|file| (file.clone(), stamp(&file))).collect(), next: Instant::now() }
    }

    /// Watches these files instead of the earlier ones. A file that was watched before keeps its known state, so that a change
    /// made meanwhile is not missed.
    pub fn follow(&mut self, files: impl IntoIterator<Item = PathBuf>) {
        let known: HashMap<PathBuf, Option<FileFingerprint>> = std::mem::take(&mut self.files).into_iter().collect();
        let seen = |file: PathBuf| {
            let before = known.get(&file).copied();
            let seen = before.unwrap_or_else(|| stamp(&file));
            (file, seen)
        };
        self.files = files.into_iter().map(seen).collect();
    }

    /// Returns true if the content of any file has changed since the last call. Saving a file without changes does not count.
    pub fn have_changed(&mut self) -> bool {
        let began = Instant::now();
        if began < self.next {
            return false;
        }
        let mut changed = false;
        for (file, known) in &mut self.files {
            let now = match *known {
                Some(known) if mtime_and_size(file) == Some((known.mtime, known.length)) => continue,
                _ => stamp(file),
            };
            changed |= now.map(|now| now.content) != known.map(|known| known.content);
            *known = now;
        }
        let took = began.elapsed();
        if took > MIN_TIME_BUDGET {
            self.next = Instant::now() + took * TIME_BUDGET_DIVISOR;
        }
        changed
    }
}

/// Returns a file's mtime and size.
fn mtime_and_size(file: &Path) -> Option<(SystemTime, u64)> {
    let metadata = fs::metadata(file).ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}

fn stamp(file: &Path) -> Option<FileFingerprint> {
    // These come first: if the file is written while it is read, the next check sees another change.
    let (mtime, length) = mtime_and_size(file)?;
    let content = match fs::read_dir(file) {
        Ok(entries) => {
            let mut names: Vec<_> = entries.flatten().map(|entry| entry.file_name().into_encoded_bytes()).collect();
            names.sort_unstable();
            blake3::hash(&names.join(&0))
        }
        // The file may be an image archive of gigabytes.
        Err(_) => blake3::Hasher::new().update_reader(fs::File::open(file).ok()?).ok()?.finalize(),
    };
    Some(FileFingerprint { mtime, length, content })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_between_polls_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let old = directory.path().join("old.star");
        let new = directory.path().join("new.star");
        fs::write(&old, "1").unwrap();
        let mut watched = WatchedFiles::new([old.clone()]);
        fs::write(&old, "22").unwrap();
        watched.follow([old, new]);
        assert!(watched.have_changed());
        assert!(!watched.have_changed());
    }

    #[test]
    fn reports_a_change_once() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.star");
        fs::write(&file, "1").unwrap();
        let mut watched = WatchedFiles::new([file.clone(), directory.path().join("missing.star")]);
        assert!(!watched.have_changed());
        fs::write(&file, "22").unwrap();
        assert!(watched.have_changed());
        assert!(!watched.have_changed());
        let later = SystemTime::now() + std::time::Duration::from_secs(60);
        fs::write(&file, "22").unwrap();
        fs::File::options().write(true).open(&file).unwrap().set_modified(later).unwrap();
        assert!(!watched.have_changed(), "saved as it was");
        fs::remove_file(&file).unwrap();
        assert!(watched.have_changed());
    }

    #[test]
    fn a_new_file_changes_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        let mut watched = WatchedFiles::new([directory.path().to_owned()]);
        assert!(!watched.have_changed());
        fs::write(directory.path().join("a"), "").unwrap();
        assert!(watched.have_changed() && !watched.have_changed());
    }
}
