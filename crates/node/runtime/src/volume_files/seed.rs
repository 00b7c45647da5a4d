//! Fills an empty volume with the files that an image has at the mount point.
//!
//! The volume's directory cannot be replaced, because it may be mounted. So the files are copied into a subdirectory, whose rename commits
//! the copy, and then moved up. After a crash, [`recover`] discards or completes that. Callers serialize these functions for each volume.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::{Handle, remove_tree};
use rustix::fs::{AtFlags, CWD, RenameFlags, linkat, renameat_with};
use rustix::io::Errno;

use super::{
    FileOwner, OwnerMap, copy_entry, ensure_directory, entry_path, find, is_empty, reopen, set_attributes,
    sync_file_system,
};

pub(super) const PARTIAL_COPY: &str = ".icefield-seed.partial";
pub(super) const COMPLETE_COPY: &str = ".icefield-seed";
/// The maximum number of symlinks in a path, as in Linux.
const MAX_SYMLINKS: u32 = 40;

/// Opens `path` as a process whose root directory is `image` would; `None` if it does not exist.
pub(crate) fn find_in_image(image: &Handle, path: &Path) -> io::Result<Option<Handle>> {
    let mut pending: Vec<OsString> = path.iter().rev().map(Into::into).collect();
    let mut resolved = PathBuf::new();
    let mut symlinks = 0;
    while let Some(name) = pending.pop() {
        if name == "/" {
            resolved.clear();
        } else if name == ".." {
            resolved.pop();
        } else if name != "." {
            let Some(entry) = find(image, &resolved.join(&name))? else { return Ok(None) };
            if !entry.metadata().is_symlink() {
                resolved.push(name);
                continue;
            }
            symlinks += 1;
            if symlinks > MAX_SYMLINKS {
                return Err(Errno::LOOP.into());
            }
            pending.extend(entry.read_link()?.iter().rev().map(Into::into));
        }
    }
    find(image, &resolved)
}

/// Copies the directory `source` into the empty `volume`, with owners, modes and links. Devices, sockets and FIFOs are skipped.
///
/// # Errors
/// Among others, [`ErrorKind::StorageFull`] if fewer than `reserve` bytes would stay free.
pub(crate) fn seed(source: &Handle, volume: &Handle, owners: OwnerMap, reserve: u64) -> io::Result<()> {
    if is_empty(source)? {
        // Another user of the volume may have taken it, and be about to write.
        if owners.is_root_owned(volume) {
            copy_attributes(source, volume, owners)?;
        }
        return Ok(());
    }
    let partial = ensure_directory(volume, PARTIAL_COPY.as_ref())?;
    let committed = copy_tree(source, &partial, owners, reserve).and_then(|()| {
        sync_file_system(volume)?;
        fs::rename(entry_path(volume, PARTIAL_COPY)?, entry_path(volume, COMPLETE_COPY)?)
    });
    committed.and(recover(volume))
}

/// Deletes a partial copy, and moves a complete one into place. It never replaces a file that another user has written meanwhile.
pub(crate) fn recover(volume: &Handle) -> io::Result<()> {
    remove_tree(&entry_path(volume, PARTIAL_COPY)?)?;
    let Some(copy) = find(volume, COMPLETE_COPY.as_ref())?.filter(|copy| copy.metadata().is_dir()) else {
        return Ok(());
    };
    copy_attributes(&copy, volume, OwnerMap::Identity)?;
    for entry in fs::read_dir(copy.proc_path())? {
        let name = entry?.file_name();
        match renameat_with(CWD, entry_path(&copy, &name)?, CWD, entry_path(volume, &name)?, RenameFlags::NOREPLACE) {
            Ok(()) | Err(Errno::EXIST) => {}
            // Some file systems, such as ZFS before 2.2, lack the flag.
            Err(Errno::INVAL) => {
                if find(volume, name.as_ref())?.is_none() {
                    fs::rename(entry_path(&copy, &name)?, entry_path(volume, &name)?)?;
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    remove_tree(&entry_path(volume, COMPLETE_COPY)?)?;
    File::open(volume.proc_path())?.sync_all()
}

fn copy_tree(source: &Handle, target: &Handle, owners: OwnerMap, reserve: u64) -> io::Result<()> {
    let mut parents = vec![reopen(target)?];
    // Copying each hard link would let a small image fill the disk.
    let mut linked: HashMap<(u64, u64), PathBuf> = HashMap::new();
    for entry in source.walk()? {
        let (path, file) = entry?;
        parents.truncate(path.iter().count());
        let (Some(parent), Some(name)) = (parents.last(), path.file_name()) else { continue };
        let metadata = file.metadata();
        let inode = (metadata.dev(), metadata.ino());
        if metadata.is_dir() {
            let copy = ensure_directory(parent, name.as_ref())?;
            copy_attributes(&file, &copy, owners)?;
            parents.push(copy);
        } else if let Some(first) = linked.get(&inode) {
            let first = find(target, first)?.filter(|first| first.metadata().is_file()).ok_or(ErrorKind::NotFound)?;
            linkat(CWD, first.proc_path(), CWD, entry_path(parent, name)?, AtFlags::SYMLINK_FOLLOW)?;
        } else if metadata.is_symlink() {
            copy_attributes(&file, &copy_entry(&file, parent, name, reserve)?, owners)?;
        } else if metadata.is_file() {
            let copy = copy_entry(&file, parent, name, reserve)?;
            copy.read()?.set_modified(metadata.modified()?)?;
            copy_attributes(&file, &copy, owners)?;
            if metadata.nlink() > 1 {
                linked.insert(inode, path);
            }
        }
    }
    copy_attributes(source, target, owners)
}

fn copy_attributes(from: &Handle, to: &Handle, owners: OwnerMap) -> io::Result<()> {
    set_attributes(to, owners.apply(FileOwner::of(from.metadata())), from.metadata().mode())
}
