//! Btrfs subvolumes. A volume's data directory is one where possible, so that it can be snapshotted.
//!
//! Since Linux 4.18, an empty subvolume is removed like a directory, so deleting a volume needs nothing special.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use icefield_archive::reflink_tree;
use icefield_fs::untrusted::{Handle, remove_tree};
use rustix::fs::statfs;
use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

// From `linux/btrfs.h`, `linux/btrfs_tree.h` and `linux/magic.h`.
const SNAP_CREATE: Opcode = opcode::write::<SubvolumeArguments>(0x94, 1);
const SUBVOL_CREATE: Opcode = opcode::write::<SubvolumeArguments>(0x94, 14);
const SNAP_DESTROY: Opcode = opcode::write::<SubvolumeArguments>(0x94, 15);
const SUBVOLUME_INODE: u64 = 256;
const SUPER_MAGIC: u32 = 0x9123_683e;

/// `struct btrfs_ioctl_vol_args`.
#[repr(C)]
struct SubvolumeArguments {
    source: i64,
    name: [u8; 4088],
}

pub(crate) fn is_on_btrfs(path: &Path) -> bool {
    statfs(path).is_ok_and(|disk| disk.f_type as u32 == SUPER_MAGIC)
}

fn is_subvolume(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|root| root.ino() == SUBVOLUME_INODE) && is_on_btrfs(path)
}

/// Returns true if a snapshot of `directory` would have all its files. `check` is called for each, and cancels with an error.
pub(crate) fn can_snapshot(directory: &Path, check: &dyn Fn() -> io::Result<()>) -> io::Result<bool> {
    if !is_subvolume(directory) {
        return Ok(false);
    }
    // Any user can create a nested subvolume, which would be empty in the snapshot.
    let root = Handle::open(directory)?;
    for entry in root.walk()? {
        check()?;
        if entry?.1.metadata().dev() != root.metadata().dev() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Creates a subvolume that only its owner can enter. It fails on other file systems.
pub(super) fn create_subvolume(path: &Path) -> io::Result<()> {
    request::<SUBVOL_CREATE>(path, None)?;
    fs::set_permissions(path, Permissions::from_mode(0o700))
}

/// Creates a snapshot of the subvolume `source`, without nested subvolumes. It is writable, so that it can be deleted without root.
pub(crate) fn snapshot(source: &Path, target: &Path) -> io::Result<()> {
    request::<SNAP_CREATE>(target, Some(&File::open(source)?))
}

/// Deletes a directory that may be a subvolume. With root, that goes at once.
pub(crate) fn delete_tree(path: &Path) -> io::Result<()> {
    request::<SNAP_DESTROY>(path, None).or_else(|_| remove_tree(path))
}

/// Turns a directory that nothing uses yet into a subvolume, if possible. This is not atomic: it is meant for staging directories.
pub(super) fn convert_to_subvolume(directory: &Path) -> io::Result<()> {
    let subvolume = directory.with_extension("subvolume");
    remove_tree(&subvolume)?;
    if is_subvolume(directory) || create_subvolume(&subvolume).is_err() {
        return Ok(());
    }
    if let Err(error) = reflink_tree(directory, &subvolume, &mut || Ok(())) {
        tracing::warn!(%error, "cannot make the volume a btrfs subvolume; its backups will not use snapshots");
        return remove_tree(&subvolume);
    }
    remove_tree(directory)?;
    fs::rename(subvolume, directory)
}

#[expect(unsafe_code, reason = "rustix has no functions for btrfs")]
fn request<const OPCODE: Opcode>(path: &Path, source: Option<&File>) -> io::Result<()> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    if !is_on_btrfs(parent) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let parent = File::open(parent)?;
    let mut arguments = SubvolumeArguments { source: source.map_or(0, |file| file.as_raw_fd().into()), name: [0; _] };
    arguments.name.get_mut(..name.len()).ok_or(io::ErrorKind::InvalidFilename)?.copy_from_slice(name.as_bytes());
    // SAFETY: All opcodes of this module take a `btrfs_ioctl_vol_args`, and only read it.
    Ok(unsafe { ioctl(&parent, Setter::<OPCODE, SubvolumeArguments>::new(arguments)) }?)
}
