//! ID-mapped mounts, in which the files of the node's root belong to the root of a container. See `mount_setattr(2)`.
//!
//! Podman's option `idmap` would need crun or runc 1.2, and a user namespace for each mount.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use crate::accounts::ContainerIds;

/// Mounts the directory `source` read-only at `target`, with its owners shifted into `ids`. `search_path` must have `cat`.
///
/// # Errors
/// Among others, the kernel is older than 5.12, or the file system does not support it, as NFS and overlayfs do not.
pub(super) fn mount_read_only(source: &Path, target: &Path, ids: ContainerIds, search_path: &str) -> io::Result<()> {
    let namespace = user_namespace(ids, search_path)?;
    let tree = open_tree(CWD, source, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?;
    map_ids(&tree, &namespace)?;
    Ok(move_mount(&tree, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
}

/// Creates a user namespace with the mapping of a container. Only a process can do that, so one waits in it until it is opened.
#[expect(unsafe_code, reason = "the standard library cannot create namespaces")]
fn user_namespace(ids: ContainerIds, search_path: &str) -> io::Result<File> {
    let mut command = Command::new("cat");
    command.env_clear().env("PATH", search_path).stdin(Stdio::piped()).stdout(Stdio::null());
    // SAFETY: the closure makes one system call, which leaves the table of file descriptors alone.
    unsafe { command.pre_exec(|| Ok(unshare_unsafe(UnshareFlags::NEWUSER)?)) };
    let mut child = command.spawn()?;
    let process = Path::new("/proc").join(child.id().to_string());
    let mapping = format!("0 {} {}", ids.first, ContainerIds::SIZE);
    let mapped = ["uid_map", "gid_map"].iter().try_for_each(|file| fs::write(process.join(file), &mapping));
    let namespace = mapped.and_then(|()| File::open(process.join("ns/user")));
    child.wait()?;
    namespace
}

#[expect(unsafe_code, reason = "rustix lacks mount_setattr")]
fn map_ids(tree: &OwnedFd, namespace: &File) -> io::Result<()> {
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_IDMAP | libc::MOUNT_ATTR_RDONLY | libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV,
        attr_clr: 0,
        propagation: 0,
        userns_fd: namespace.as_raw_fd().unsigned_abs().into(),
    };
    // SAFETY: the kernel only reads the path and the attributes, whose size it is given.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            &raw const attributes,
            size_of_val(&attributes),
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
