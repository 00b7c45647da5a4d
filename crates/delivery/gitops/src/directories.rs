//! The endpoint's working directory. It holds only caches and temporary files, so it needs no backup.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use icefield_spec::{Name, RepositoryName, StackName};

use crate::PushError;

/// The TTL of an unused cache.
const CACHE_TTL: Duration = Duration::from_secs(14 * 24 * 3600);

/// The directories of an endpoint.
#[derive(Debug, Clone)]
pub struct Directories {
    root: PathBuf,
}

impl Directories {
    /// Opens or creates the working directory `root`, accessible only to this user.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn open(root: &Path) -> io::Result<Self> {
        for directory in ["", "sessions", "caches", "locks"] {
            DirBuilder::new().recursive(true).mode(0o700).create(root.join(directory))?;
        }
        Ok(Self { root: fs::canonicalize(root)? })
    }

    /// Returns the parent of the per-session temporary directories.
    pub(crate) fn sessions(&self) -> PathBuf {
        self.root.join("sessions")
    }

    /// Returns the root directory of the listener. Its parent keeps everybody else from the socket in it.
    pub(crate) fn listener(&self) -> io::Result<PathBuf> {
        let directory = self.root.join("listener/root");
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o711))?;
        Ok(directory)
    }

    /// Returns a repository's pack cache directory.
    pub(crate) fn packs(&self, repository: &RepositoryName) -> io::Result<PathBuf> {
        self.cache("packs", &repository.to_string())
    }

    /// Returns a team's build cache directory; `None` selects that of the fleet's GitOps source. It is per team, not per repository, so
    /// that failed pushes to new names cannot fill the disk.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn builds(&self, team: Option<&Name>) -> io::Result<PathBuf> {
        self.cache("builds", team.map_or("", Name::as_str))
    }

    /// Returns the fetch cache of a stack's GitOps source.
    pub(crate) fn fetched(&self, stack: Option<&StackName>) -> io::Result<PathBuf> {
        self.cache("fetched", &stack.map(ToString::to_string).unwrap_or_default())
    }

    fn cache(&self, kind: &str, name: &str) -> io::Result<PathBuf> {
        let directory = self.root.join("caches").join(format!("{kind}.{}", name.replace('/', ".")));
        fs::create_dir_all(&directory)?;
        File::open(&directory)?.set_modified(SystemTime::now())?;
        Ok(directory)
    }

    /// Waits until one of the `count` locks called `name` is free, and holds it until the file is dropped. `on_wait` is called
    /// once if none is free at first.
    ///
    /// # Errors
    /// `stop` is set meanwhile.
    pub fn lock(&self, name: &str, count: usize, stop: &AtomicBool, on_wait: impl FnOnce()) -> Result<File, PushError> {
        let mut on_wait = Some(on_wait);
        while !stop.load(Ordering::Relaxed) {
            for number in 0..count {
                let file = File::create(self.lock_file(name, number))?;
                if file.try_lock().is_ok() {
                    return Ok(file);
                }
            }
            if let Some(on_wait) = on_wait.take() {
                on_wait();
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Err(PushError::Cancelled)
    }

    /// Waits until `team` may build on this machine, which it may while the files are open. `on_wait` is called if it must wait.
    pub(crate) fn lock_builder(
        &self,
        team: Option<&Name>,
        stop: &AtomicBool,
        on_wait: impl Fn(),
    ) -> Result<[File; 2], PushError> {
        // A team's builds are serialized, because they share a directory. That also keeps one team from taking all builders.
        let of_team = self.lock(&Self::team_lock(team.map_or("", Name::as_str)), 1, stop, &on_wait)?;
        let builders = std::thread::available_parallelism().map_or(2, usize::from).max(2);
        let builder = self.lock("builder", builders, stop, &on_wait)?;
        self.evict_builds();
        Ok([of_team, builder])
    }

    /// Removes the build caches that are not in use, the least recently used one first, while the disk is short of space.
    fn evict_builds(&self) {
        const MAX_RESERVE: u64 = 10 << 30;
        let is_short =
            || icefield_fs::DiskSpace::of(&self.root).is_ok_and(|disk| disk.free < MAX_RESERVE.min(disk.size / 5));
        let mut caches: Vec<_> = fs::read_dir(self.root.join("caches")).into_iter().flatten().flatten().collect();
        caches.sort_by_cached_key(|cache| cache.metadata().and_then(|found| found.modified()).ok());
        for cache in caches.iter().take_while(|_| is_short()) {
            if let Some(team) = cache.file_name().to_string_lossy().strip_prefix("builds.")
                && let Ok(lock) = File::create(self.lock_file(&Self::team_lock(team), 0))
                && lock.try_lock().is_ok()
            {
                remove_tree(&cache.path());
            }
        }
    }

    /// Returns the name of the lock on the build cache of `team`; empty for the fleet.
    fn team_lock(team: &str) -> String {
        format!("team.{team}")
    }

    fn lock_file(&self, name: &str, number: usize) -> PathBuf {
        self.root.join("locks").join(format!("{}.{number}", name.replace('/', ".")))
    }

    /// Removes the caches that have not been used for two weeks.
    pub(crate) fn remove_unused(&self) {
        for entry in fs::read_dir(self.root.join("caches")).into_iter().flatten().flatten() {
            let used = entry.metadata().and_then(|found| found.modified());
            if used.is_ok_and(|used| used.elapsed().is_ok_and(|age| age > CACHE_TTL)) {
                remove_tree(&entry.path());
            }
        }
    }
}

/// Removes a directory, even if a build or Nix has made parts of it read-only.
pub fn remove_tree(directory: &Path) {
    if let Err(error) = icefield_fs::untrusted::remove_tree(directory) {
        tracing::warn!(%error, directory = %directory.display(), "cannot remove a directory");
    }
}
