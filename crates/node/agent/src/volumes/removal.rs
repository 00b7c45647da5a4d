//! Deletes unused volumes at a user's request.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use icefield_plan::VolumeId;
use icefield_runtime::data::{DataDir, trash};
use icefield_runtime::process::RunLock;

use super::mounts::has_mounts;

/// Removes a volume, which disappears immediately. Its files are deleted in the background, which may take a while.
///
/// # Errors
/// A process still uses it, or something is mounted there: those files may be on another machine, and in use by others.
pub(crate) fn remove(dirs: &DataDir, id: VolumeId) -> Result<(), RemovalError> {
    let volume = dirs.volume(id);
    let directory = volume.root().to_owned();
    let failed = |source: io::Error| RemovalError::Failed { directory: directory.clone(), source };
    match fs::symlink_metadata(&directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found.map_err(failed)?,
    };
    let Some(_lock) = RunLock::take(&volume.lock()).map_err(failed)? else {
        return Err(RemovalError::InUse { directory });
    };
    if has_mounts(&directory) {
        return Err(RemovalError::Mounted { directory });
    }
    move_to_trash(dirs, &directory).map_err(failed)?;
    delete_removed(dirs);
    Ok(())
}

/// Moves a directory to the trash that [`delete_removed`] empties.
pub(crate) fn move_to_trash(dirs: &DataDir, directory: &Path) -> io::Result<()> {
    let removed = dirs.removed_volumes();
    fs::create_dir_all(&removed)?;
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    fs::rename(directory, removed.join(format!("{now}-{name}")))
}

/// The reason why volumes cannot be removed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RemovalError {
    #[error("cannot remove {}: {source}", directory.display())]
    Failed { directory: PathBuf, source: io::Error },
    #[error("a process still uses {}", directory.display())]
    InUse { directory: PathBuf },
    #[error("something is mounted in {}; unmount it first", directory.display())]
    Mounted { directory: PathBuf },
}

/// Deletes the files of removed volumes in a separate thread, including those that a previous agent did not finish.
pub(crate) fn delete_removed(dirs: &DataDir) {
    // The directory exists only after the first removal.
    let Ok(removed) = fs::read_dir(dirs.removed_volumes()) else { return };
    trash::delete_in_background(removed.flatten().map(|entry| entry.path()).collect());
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn a_removed_volume_disappears_immediately_and_is_deleted_later() {
        let root = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(root.path());
        let [removed, kept] = [0, 1].map(|number| VolumeId::derive(&number));
        remove(&dirs, removed).unwrap();
        for id in [removed, kept] {
            fs::create_dir_all(dirs.volume(id).data().join("deep")).unwrap();
        }
        remove(&dirs, removed).unwrap();
        assert!(!dirs.volume(removed).root().exists());
        assert!(dirs.volume(kept).data().join("deep").exists());
        let start = Instant::now();
        while fs::read_dir(dirs.removed_volumes()).unwrap().next().is_some() {
            assert!(start.elapsed() < Duration::from_secs(10));
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
