//! The tmpfs directory for secrets.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::remove_tree;
use icefield_spec::Revision;
use rustix::fs::statfs;
use rustix::process::geteuid;

use crate::data::{DataDir, access};

/// The usual tmpfs mount points.
pub(crate) const TMPFS_PATHS: [&str; 2] = ["/run", "/dev/shm"];

/// The types that `statfs` reports for file systems that keep nothing on disk: tmpfs and ramfs.
const TMPFS: u64 = 0x0102_1994;
const RAMFS: u64 = 0x8584_58f6;

/// Ensures that [`DataDir::private`] is a tmpfs directory that nobody else can list. Secrets are kept there as files. The service users
/// traverse it to their own files.
///
/// It is a real directory if that is in memory: somebody has mounted a tmpfs there, or the agent's whole directory is on one. Otherwise
/// it is a link to a directory on one of the machine's tmpfs. `on_disk` allows a directory on disk if there is none.
pub fn open(dirs: &DataDir, on_disk: bool) -> Result<(), PrivateDirectoryError> {
    open_within(dirs, &TMPFS_PATHS, on_disk)?;
    let path = dirs.private();
    let opened = fs::canonicalize(&path).and_then(|directory| access::open_to_services(&directory));
    opened.map_err(|source| PrivateDirectoryError::Open { path, source })
}

fn open_within(dirs: &DataDir, in_memory: &[&str], on_disk: bool) -> Result<(), PrivateDirectoryError> {
    let path = dirs.private();
    let fail = |source: io::Error| PrivateDirectoryError::Create { path: path.clone(), source };
    if let Some(target) = linked(&path).map_err(fail)? {
        if is_ours(&target) && is_in_memory(&target) {
            return Ok(());
        }
        // After a reboot, the symlink is dangling.
        fs::remove_file(&path).map_err(fail)?;
    }
    let is_there = fs::symlink_metadata(&path).is_ok();
    if is_there || is_in_memory(dirs.root()) {
        create(&path).map_err(fail)?;
        if is_in_memory(&path) || on_disk {
            return Ok(());
        }
        fs::remove_dir(&path).map_err(|source| PrivateDirectoryError::OnDisk { path: path.clone(), source })?;
    }
    let name = format!("icefield-{}", Revision::of(&dirs.root().to_string_lossy()).short());
    for directory in in_memory.iter().map(Path::new).filter(|directory| is_in_memory(directory)) {
        let directory = directory.join(&name);
        if create(&directory).is_ok() {
            return symlink(&directory, &path).map_err(fail);
        }
    }
    if on_disk {
        tracing::warn!("no tmpfs is available, so secrets are stored on disk in {}", path.display());
        return create(&path).map_err(fail);
    }
    Err(PrivateDirectoryError::NoTmpfs { tried: in_memory.join(" nor "), path })
}

/// An error while setting up the secrets directory.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum PrivateDirectoryError {
    #[error("cannot give service users access to {}: {source}", path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("cannot store secrets in {}: {source}", path.display())]
    Create { path: PathBuf, source: io::Error },
    #[error("cannot store secrets in {}: it is not on a tmpfs, and is not empty: {source}", path.display())]
    OnDisk { path: PathBuf, source: io::Error },
    #[error(
        "secrets are never written to disk, and neither {tried} is a writable tmpfs; mount one: mount -t tmpfs -o \
         mode=0700,nosuid,nodev tmpfs {}", path.display()
    )]
    NoTmpfs { tried: String, path: PathBuf },
}

/// Deletes the directory and everything in it.
pub fn clear(dirs: &DataDir) {
    let path = dirs.private();
    let cleared = match linked(&path) {
        Ok(Some(target)) => remove_tree(&target).and_then(|()| fs::remove_file(&path)),
        Ok(None) if is_mount_point(&path) => delete_within(&path),
        Ok(None) => remove_tree(&path),
        Err(error) => Err(error),
    };
    if let Err(error) = cleared {
        tracing::warn!(%error, "cannot delete the secrets in {}", path.display());
    }
}

/// Returns the target of a symlink; `None` if `path` is not a link.
fn linked(path: &Path) -> io::Result<Option<PathBuf>> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_symlink() => fs::read_link(path).map(Some),
        Ok(_) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn delete_within(directory: &Path) -> io::Result<()> {
    fs::read_dir(directory)?.try_for_each(|entry| remove_tree(&entry?.path()))
}

fn is_mount_point(directory: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    device(directory).is_some() && directory.parent().is_some_and(|parent| device(parent) != device(directory))
}

/// Creates a directory that only its owner can access, or checks that an existing one is like that.
fn create(directory: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(directory) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => match is_ours(directory) {
            true => Ok(()),
            false => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "insecure permissions: other users can read or write the directory",
            )),
        },
        other => other,
    }
}

/// True if the directory belongs to this agent and nobody else can list or write it. Another user may have pre-created it in a
/// world-writable location.
fn is_ours(directory: &Path) -> bool {
    let found = fs::symlink_metadata(directory);
    found.is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw() && found.mode() & 0o066 == 0)
}

pub(crate) fn is_in_memory(path: &Path) -> bool {
    statfs(path).is_ok_and(|found| matches!(u64::try_from(found.f_type), Ok(TMPFS | RAMFS)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn is_on_tmpfs_and_private_to_the_agent() {
        let root = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(root.path());
        open(&dirs, false).unwrap();
        let target = fs::canonicalize(dirs.private()).unwrap();
        assert!(is_in_memory(&target), "{}", target.display());
        assert_eq!(fs::metadata(&target).unwrap().permissions().mode() & 0o766, 0o700);
        fs::write(dirs.private().join("kept"), "x").unwrap();
        open(&dirs, false).unwrap();
        assert!(dirs.private().join("kept").exists(), "the next agent finds what is there");
        clear(&dirs);
        assert!(!target.exists() && fs::symlink_metadata(dirs.private()).is_err());
    }

    #[test]
    fn a_dangling_symlink_is_recreated_after_a_reboot() {
        let root = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(root.path());
        symlink("/dev/shm/icefield-that-is-gone", dirs.private()).unwrap();
        open(&dirs, false).unwrap();
        assert!(fs::canonicalize(dirs.private()).is_ok());
        clear(&dirs);
    }

    #[test]
    fn nothing_is_written_to_a_disk_unless_that_is_allowed() {
        let root = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        let dirs = DataDir::new(root.path());
        assert!(!is_in_memory(root.path()), "the sources are on a disk");
        let refused = open_within(&dirs, &["/proc"], false).unwrap_err().to_string();
        assert!(refused.starts_with("secrets are never written to disk"), "{refused}");
        assert!(fs::symlink_metadata(dirs.private()).is_err());
        open_within(&dirs, &["/proc"], true).unwrap();
        assert_eq!(fs::metadata(dirs.private()).unwrap().permissions().mode() & 0o777, 0o700);
        fs::write(dirs.private().join("kept"), "x").unwrap();
        assert!(open_within(&dirs, &["/proc"], false).is_err(), "it is not allowed any more");
    }

    #[test]
    fn a_directory_that_others_may_enter_is_rejected() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("open");
        fs::create_dir(&directory).unwrap();
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o755)).unwrap();
        assert!(create(&directory).is_err());
    }
}
