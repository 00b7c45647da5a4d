//! Copies of directories that share their blocks with the original.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::Handle;
use rustix::fs::{CWD, FileType, IFlags, Mode, Timespec, ioctl_ficlone, ioctl_getflags, ioctl_setflags, mknodat};
use rustix::process::geteuid;

use super::attributes;
use super::unpack::set_time;

/// Copies the directory `source` with reflinks into the empty directory `target`, whose parent must be open to nobody else. It preserves
/// what [`crate::unpack_exactly`] does. `check` is called for each file, and cancels the copy with an error.
///
/// # Errors
/// Among others, the directories are not on one file system that supports reflinks. What is in `target` then is of no use.
pub fn reflink_tree(source: &Path, target: &Path, check: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
    let root = Handle::open(source)?;
    let walk = root.walk()?;
    // A directory gets its attributes last: its entries would change its mtime, and inherit its default ACL.
    let mut unfinished = vec![(root, target.to_owned())];
    let mut linked = HashMap::<(u64, u64), PathBuf>::new();
    for entry in walk {
        check()?;
        let (path, file) = entry?;
        finish_directories(&mut unfinished, path.iter().count())?;
        // Everything is created exclusively, so the parents of this path are the directories that were created for it.
        let copy = target.join(path);
        let metadata = file.metadata();
        let kind = metadata.file_type();
        if kind.is_dir() {
            fs::create_dir(&copy)?;
            unfinished.push((file, copy));
            continue;
        }
        if kind.is_socket() || kind.is_block_device() || kind.is_char_device() {
            continue;
        }
        if metadata.nlink() > 1 {
            match linked.entry((metadata.dev(), metadata.ino())) {
                Entry::Occupied(first) => {
                    fs::hard_link(first.get(), &copy)?;
                    continue;
                }
                Entry::Vacant(first) => first.insert(copy.clone()),
            };
        }
        if kind.is_symlink() {
            symlink(file.read_link()?, &copy)?;
        } else if kind.is_fifo() {
            mknodat(CWD, &copy, FileType::Fifo, Mode::from_raw_mode(0o600), 0)?;
        } else {
            reflink(&file.read()?, &File::create_new(&copy)?)?;
        }
        copy_attributes(&file, &copy)?;
    }
    finish_directories(&mut unfinished, 0)
}

fn finish_directories(unfinished: &mut Vec<(Handle, PathBuf)>, depth: usize) -> io::Result<()> {
    unfinished.drain(depth..).rev().try_for_each(|(directory, copy)| copy_attributes(&directory, &copy))
}

fn reflink(source: &File, target: &File) -> io::Result<()> {
    // Btrfs shares blocks only between files that agree on this flag, which databases often set.
    if ioctl_getflags(source).is_ok_and(|flags| flags.contains(IFlags::NOCOW)) {
        ioctl_setflags(target, IFlags::NOCOW)?;
    }
    Ok(ioctl_ficlone(target, source)?)
}

fn copy_attributes(file: &Handle, copy: &Path) -> io::Result<()> {
    let metadata = file.metadata();
    if geteuid().is_root() {
        Handle::open(copy)?.set_owner(metadata.uid(), metadata.gid())?;
    }
    if !metadata.is_symlink() {
        for (key, value) in attributes::read(&file.proc_path())? {
            attributes::write(copy, key.trim_start_matches(attributes::PAX_XATTR_PREFIX).as_bytes(), &value)?;
        }
        let kept = if metadata.is_dir() { 0o3777 } else { 0o1777 };
        fs::set_permissions(copy, Permissions::from_mode(metadata.mode() & kept))?;
    }
    set_time(copy, Timespec { tv_sec: metadata.mtime(), tv_nsec: metadata.mtime_nsec() })
}

#[cfg(test)]
mod system {
    use icefield_lab::LoopDisk;

    use super::*;
    use crate::exact::tests::{assert_equal, fill};

    #[test]
    fn a_reflink_copy_is_exact() {
        for file_system in ["btrfs", "xfs"] {
            let root = tempfile::tempdir().unwrap();
            let [disk, source, target] = ["disk", "disk/source", "disk/target"].map(|path| root.path().join(path));
            let _disk = LoopDisk::mount(&disk, file_system);
            fs::create_dir(&source).unwrap();
            fs::create_dir(&target).unwrap();
            if file_system == "btrfs" {
                ioctl_setflags(File::open(&source).unwrap(), IFlags::NOCOW).unwrap();
            }
            fill(&source);
            reflink_tree(&source, &target, &mut || Ok(())).unwrap();
            assert_equal(&source, &target);
        }
    }
}
