//! Confines a restic that root starts.
//!
//! Whoever can write a repository chooses the names, symlinks, owners and modes that restic restores. Landlock does not restrict `chown`
//! and `chmod`, so restic gets a root directory of its own instead. It has no `/proc`, whose links would lead out of it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, StatVfsMountFlags, statvfs};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind, mount_change, mount_remount};
use rustix::process::{chdir, chroot, geteuid, umask};
use rustix::thread::{
    CapabilitySet, CapabilitySets, UnshareFlags, capabilities, configure_capability_in_ambient_set,
    remove_capability_from_bounding_set, set_capabilities, set_no_new_privs,
};

/// The files that restic and ssh read to start, resolve names and verify certificates.
const SYSTEM_PATHS: &str = "/bin /lib /lib64 /usr /nix/store /etc/ld.so.cache /etc/hosts /etc/resolv.conf /etc/ssl/certs \
    /etc/static/ssl /etc/pki/tls/certs /etc/pki/ca-trust /etc/ca-certificates /var/lib/ca-certificates";

/// The capabilities needed to read and create the files of any user.
const FILE_CAPABILITIES: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::MKNOD)
    .union(CapabilitySet::SETFCAP);

/// A sandbox in which restic sees only system programs and the directories of its operation. It has no effect unless the caller is root.
///
/// Restored files can still be devices or setuid programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sandbox {
    /// On a machine where root may not mount, restic runs without the sandbox.
    Preferred,
    /// restic never runs without the sandbox.
    Required,
}

/// The absolute paths that an operation uses.
#[derive(Debug, Clone, Default)]
pub(crate) struct Paths {
    pub(crate) readable: Vec<PathBuf>,
    pub(crate) writable: Vec<PathBuf>,
}

impl Sandbox {
    /// Irreversibly gives the calling thread a new root, mounted on the empty directory `root`. Returns false if there is no sandbox.
    pub(crate) fn enter(self, root: &Path, paths: &Paths) -> io::Result<bool> {
        if !geteuid().is_root() {
            return Ok(false);
        }
        match unshare_mounts() {
            Err(Errno::PERM | Errno::ACCESS) if self == Self::Preferred => {
                tracing::warn!("cannot create a mount namespace; restic runs without a sandbox");
                return Ok(false);
            }
            unshared => unshared?,
        }
        umask(Mode::WGRP | Mode::WOTH);
        mount("tmpfs", root, "tmpfs", MountFlags::NODEV | MountFlags::NOSUID, c"size=1m,nr_inodes=1k,mode=755")?;
        let system = SYSTEM_PATHS.split_whitespace().map(Path::new).filter(|path| path.exists());
        for path in system.chain(paths.readable.iter().map(PathBuf::as_path)) {
            bind(root, path, MountFlags::RDONLY | MountFlags::NODEV)?;
        }
        for path in &paths.writable {
            bind(root, path, MountFlags::NOEXEC | MountFlags::NODEV)?;
        }
        for device in ["/dev/null", "/dev/urandom"] {
            bind(root, Path::new(device), MountFlags::RDONLY)?;
        }
        // ssh refuses to run as a user without a name.
        fs::create_dir_all(root.join("etc"))?;
        fs::write(root.join("etc/passwd"), "root:x:0:0::/:/bin/false\n")?;
        chroot(root)?;
        chdir("/")?;
        Ok(true)
    }

    /// Keeps only [`FILE_CAPABILITIES`]. It makes nothing but system calls.
    pub(crate) fn drop_privileges() -> rustix::io::Result<()> {
        let kept = capabilities(None)?.permitted & FILE_CAPABILITIES;
        // UID 0 would regain these in `execve`. Unknown numbers give `EINVAL`.
        for capability in (0..u64::BITS).map(|number| CapabilitySet::from_bits_retain(1 << number)) {
            if !kept.contains(capability) {
                match remove_capability_from_bounding_set(capability) {
                    Err(Errno::INVAL) => break,
                    removed => removed?,
                }
            }
        }
        set_capabilities(None, CapabilitySets { effective: kept, permitted: kept, inheritable: kept })?;
        for capability in kept.iter() {
            configure_capability_in_ambient_set(capability, true)?;
        }
        set_no_new_privs(true)
    }
}

#[expect(
    deprecated,
    reason = "the new function is unsafe for the sake of file descriptors, which are not unshared here"
)]
fn unshare_mounts() -> rustix::io::Result<()> {
    rustix::thread::unshare(UnshareFlags::NEWNS | UnshareFlags::FS)?;
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)
}

/// Mounts `path` at the same path below `root`.
fn bind(root: &Path, path: &Path, mut flags: MountFlags) -> io::Result<()> {
    let failed = |error: Errno| io::Error::other(format!("cannot mount {}: {error}", path.display()));
    // In a user namespace, the kernel refuses to clear these flags.
    #[allow(clippy::disallowed_methods, reason = "only the flags are read")]
    let inherited = statvfs(path).map_err(failed)?.f_flag;
    if inherited.contains(StatVfsMountFlags::RDONLY) {
        flags |= MountFlags::RDONLY;
    }
    if inherited.contains(StatVfsMountFlags::NOEXEC) {
        flags |= MountFlags::NOEXEC;
    }
    let target = root.join(path.strip_prefix("/").map_err(io::Error::other)?);
    if path.is_dir() {
        fs::create_dir_all(&target)?;
    } else if !target.exists() {
        fs::create_dir_all(target.parent().unwrap_or(root))?;
        File::create(&target)?;
    }
    mount_bind(path, &target).map_err(failed)?;
    mount_remount(&target, flags | MountFlags::BIND | MountFlags::NOSUID, "").map_err(failed)
}
