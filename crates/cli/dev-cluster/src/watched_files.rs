use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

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

/// The state of a file: its version, which is cheap to check, and a hash of its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileFingerprint {
    version: FileVersion,
    content: blake3::Hash,
}

/// The inode, size and ctime (seconds, nanoseconds) of a file. Unlike the mtime, no program can set the ctime back.
type FileVersion = (u64, u64, i64, i64);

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
                Some(known) if version(file) == Some(known.version) => continue,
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

fn version(file: &Path) -> Option<FileVersion> {
    fs::metadata(file).ok().map(|found| (found.ino(), found.len(), found.ctime(), found.ctime_nsec()))
}

fn stamp(file: &Path) -> Option<FileFingerprint> {
    // This comes first: if the file is written while it is read, the next check sees another change.
    let version = version(file)?;
    let content = match fs::read_dir(file) {
        Ok(entries) => {
            let mut names: Vec<_> = entries.flatten().map(|entry| entry.file_name().into_encoded_bytes()).collect();
            // The swap files of Vim, and the locks of Emacs, come and go without a save.
            names.retain(|name| !(name.starts_with(b".#") || name.starts_with(b".") && name.ends_with(b".swp")));
            names.sort_unstable();
            // A symlink may have been switched to a directory with the same names.
            names.push(fs::canonicalize(file).ok()?.into_os_string().into_encoded_bytes());
            blake3::hash(&names.join(&0))
        }
        // The file may be an image archive of gigabytes.
        Err(_) if file.is_file() => blake3::Hasher::new().update_reader(fs::File::open(file).ok()?).ok()?.finalize(),
        // Opening a FIFO would block.
        Err(_) => blake3::hash(&[]),
    };
    Some(FileFingerprint { version, content })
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
        let later = std::time::SystemTime::now() + std::time::Duration::from_secs(60);
        fs::write(&file, "22").unwrap();
        fs::File::options().write(true).open(&file).unwrap().set_modified(later).unwrap();
        assert!(!watched.have_changed(), "saved as it was");
        fs::remove_file(&file).unwrap();
        assert!(watched.have_changed());
    }

    #[test]
    fn unusual_changes_are_told_from_noise() {
        let directory = tempfile::tempdir().unwrap();
        let sh = |script: &str| {
            #[expect(clippy::disallowed_methods, reason = "a test's fixture")]
            let status = std::process::Command::new("sh").args(["-ec", script]).current_dir(&directory).status();
            assert!(status.unwrap().success());
        };
        sh("mkdir v1 v2; echo 1 | tee v1/page >v2/page; ln -s v1 site; mkfifo fifo");
        let mut watched = WatchedFiles::new(["site", "v1/page", "fifo"].map(|name| directory.path().join(name)));
        for (script, is_change) in [
            ("touch v1/.page.swp", false),
            ("sleep 0.02; echo 2 >v1/page; touch -r v2/page v1/page", true),
            ("sleep 0.02; echo 3 >v1/page; touch -r v2/page v1/page", true),
            ("ln -sfn v2 site", true),
        ] {
            sh(script);
            watched.next = Instant::now();
            assert_eq!(watched.have_changed(), is_change, "{script}");
        }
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
