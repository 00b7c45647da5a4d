//! Writes files into volumes: those of an image (`seed`), and those of a project (`sync`).
//!
//! Tenants control both the source and the volume, and other users of a shared volume keep running. So each step names one entry of a
//! directory [`Handle`], and follows no symlink.

pub(crate) mod seed;
pub(crate) mod sync;

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::Handle;
use serde::{Deserialize, Serialize};

use crate::accounts::ContainerIds;

/// The user and the group of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileOwner {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

/// The mapping from the users of a container to the owners of its files.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum OwnerMap {
    /// The container is in the user namespace of this process.
    Identity,
    /// The container has a user namespace with this range.
    Shifted(ContainerIds),
    /// The container runs as this user of the host, who owns all its files.
    Fixed(FileOwner),
}

impl FileOwner {
    pub(crate) const ROOT: Self = Self { uid: 0, gid: 0 };

    pub(crate) fn of(file: &Metadata) -> Self {
        Self { uid: file.uid(), gid: file.gid() }
    }
}

impl OwnerMap {
    pub(crate) fn apply(self, inside: FileOwner) -> FileOwner {
        match self {
            Self::Identity => inside,
            Self::Shifted(ids) => FileOwner { uid: ids.shift(inside.uid), gid: ids.shift(inside.gid) },
            Self::Fixed(owner) => owner,
        }
    }

    /// True if the container's root user owns `file`.
    pub(crate) fn is_root_owned(self, file: &Handle) -> bool {
        file.metadata().uid() == self.apply(FileOwner::ROOT).uid
    }
}

/// Opens a relative path below `root`; `None` if it does not exist, or leads through anything but directories.
pub(crate) fn find(root: &Handle, path: &Path) -> io::Result<Option<Handle>> {
    match path.iter().try_fold(reopen(root)?, |parent, name| parent.child(name)) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        found => found.map(Some),
    }
}

/// Opens the directory at a relative path below `root`. Missing directories are created, with the owner of their parent.
pub(crate) fn ensure_directory(root: &Handle, path: &Path) -> io::Result<Handle> {
    let mut parent = reopen(root)?;
    for name in path {
        let is_new = match fs::create_dir(entry_path(&parent, name)?) {
            Ok(()) => true,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => false,
            Err(error) => return Err(error),
        };
        let child = reopen(&parent.child(name)?)?;
        if is_new {
            set_attributes(&child, FileOwner::of(parent.metadata()), 0o755)?;
        }
        parent = reopen(&child)?;
    }
    Ok(parent)
}

/// Opens a directory again, with its current metadata. Fails for any other type of file.
pub(crate) fn reopen(directory: &Handle) -> io::Result<Handle> {
    directory.child(".".as_ref())
}

/// True if a directory has no entries, apart from that of a new file system.
pub(crate) fn is_empty(directory: &Handle) -> io::Result<bool> {
    for entry in fs::read_dir(directory.proc_path())? {
        if entry?.file_name() != "lost+found" {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Sets the owner and the mode. Files never become setuid or setgid, and symlinks have no mode.
pub(crate) fn set_attributes(file: &Handle, owner: FileOwner, mode: u32) -> io::Result<()> {
    file.set_owner(owner.uid, owner.gid)?;
    if file.metadata().is_symlink() {
        return Ok(());
    }
    let allowed = if file.metadata().is_dir() { 0o3777 } else { 0o777 };
    fs::set_permissions(file.proc_path(), Permissions::from_mode(mode & allowed))
}

/// Returns the path of an entry of `directory`, for system calls that do not follow a final symlink. It is valid while the handle lives.
fn entry_path(directory: &Handle, name: impl AsRef<OsStr>) -> io::Result<PathBuf> {
    let name = name.as_ref();
    if !directory.metadata().is_dir() {
        return Err(ErrorKind::NotADirectory.into());
    }
    if Path::new(name).file_name() != Some(name) {
        return Err(ErrorKind::InvalidInput.into());
    }
    Ok(directory.proc_path().join(name))
}

/// Copies a regular file or a symlink to a new entry of `directory`, unless fewer than `reserve` bytes would stay free there.
fn copy_entry(source: &Handle, directory: &Handle, name: &OsStr, reserve: u64) -> io::Result<Handle> {
    if icefield_fs::DiskSpace::of(directory.proc_path())?.free < source.metadata().len().saturating_add(reserve) {
        return Err(ErrorKind::StorageFull.into());
    }
    let path = entry_path(directory, name)?;
    if source.metadata().is_symlink() {
        symlink(source.read_link()?, path)?;
    } else {
        let mut copy = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        io::copy(&mut source.read()?, &mut copy)?;
    }
    directory.child(name)
}

/// Makes all writes to the file system of `directory` durable. For many files, that is far faster than syncing each.
fn sync_file_system(directory: &Handle) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(directory.proc_path())?)?)
}

#[cfg(test)]
mod tests;
