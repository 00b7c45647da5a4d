//! The mount namespace of a replica's processes, if they need one.
//!
//! Each process of the replica sets up the same mounts in its own namespace before exec, so they disappear when it exits.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::{Handle, remove_tree};
use procfs::process::{MountInfo, Process};
use rustix::io::Errno;
use rustix::mount::{
    MountFlags, MountPropagationFlags, mount, mount_bind, mount_bind_recursive, mount_change, mount_remount,
};

use super::LaunchSpec;
use super::exec_error::ExecError;
use crate::data::ReplicaDir;

/// The directories that a private `/tmp` replaces.
const TMP_DIRS: [&str; 2] = ["/tmp", "/var/tmp"];

/// The kernel's pseudo file systems, which are exempt from a read-only root.
const KERNEL_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Sets up the replica's mounts for this process and its children.
pub(super) fn set_up_mount_namespace(spec: &LaunchSpec, dirs: &ReplicaDir) -> Result<(), ExecError> {
    let names = spec.account.as_ref().filter(|account| !account.is_root()).and_then(|account| account.names.as_ref());
    let exec_context = &spec.exec_context;
    let is_declared = exec_context.private_tmp || exec_context.read_only_root;
    if !is_declared && names.is_none() && exec_context.hidden.is_empty() {
        return Ok(());
    }
    let failed = |what| move |source| ExecError::MountNamespace { what, source };
    let current = std::env::current_dir();
    match unshare_mounts() {
        // The agent may run in a container that forbids mounts.
        Err(error) if !is_declared && error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
        unshared => unshared.map_err(failed("a mount namespace"))?,
    }
    for directory in &exec_context.hidden {
        hide(directory, &spec.program.directory).map_err(failed("the mounts that hide other tenants' files"))?;
    }
    if let Some(directory) = exec_context.secret_files.as_ref().filter(|directory| directory.exists()) {
        let flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
        // A user namespace cannot clear `noexec`, which /run often has.
        let remount = |()| {
            mount_remount(directory, flags, c"").or_else(|_| mount_remount(directory, flags | MountFlags::NOEXEC, c""))
        };
        mount_bind(directory, directory)
            .and_then(remount)
            .map_err(io::Error::from)
            .map_err(failed("read-only secrets"))?;
    }
    if exec_context.private_tmp {
        mount_private_tmp(spec, dirs).map_err(failed("a private /tmp"))?;
    }
    if let Some(names) = names {
        // The machine may lack these files. The replica's user then only has no name.
        let _ = mount_passwd(names);
    }
    if exec_context.read_only_root {
        make_read_only(spec, dirs).map_err(failed("a read-only root"))?;
    }
    // The working directory is still that below the new mounts. It may not be visible any more.
    let _ = current.and_then(std::env::set_current_dir);
    Ok(())
}

/// Unshares the mount namespace. Later mounts on the host propagate into it, but not the other way round.
fn unshare_mounts() -> io::Result<()> {
    unshare_namespace()?;
    Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
}

#[expect(
    deprecated,
    reason = "the new function is unsafe for the sake of file descriptors, which are not unshared here"
)]
fn unshare_namespace() -> io::Result<()> {
    Ok(rustix::thread::unshare(rustix::thread::UnshareFlags::NEWNS)?)
}

/// Replaces the machine's `passwd` and `group` files by those in `directory`.
fn mount_passwd(directory: &Path) -> io::Result<()> {
    mount_bind(directory.join("passwd"), "/etc/passwd")?;
    mount_bind(directory.join("group"), "/etc/group")?;
    // A name service cache would answer from the machine's files. Without its socket, programs read the files themselves.
    let _ = mount_bind(directory.join("group"), "/run/nscd/socket");
    Ok(())
}

/// Replaces `/tmp` and `/var/tmp` by the replica's own directories, see [`renew_private_tmp`].
///
/// The agent's directory or the program may be below `/tmp`, above all on the machines of developers. Then the entry of `/tmp` that
/// contains it stays visible.
fn mount_private_tmp(spec: &LaunchSpec, dirs: &ReplicaDir) -> io::Result<()> {
    let program = &spec.program;
    let needed = [dirs.root(), &program.program, &program.directory].into_iter();
    let needed: Vec<PathBuf> = needed.filter_map(|path| path.canonicalize().ok()).collect();
    for directory in TMP_DIRS.map(Path::new) {
        // One may be missing, or a link to the other.
        if directory.canonicalize().ok().as_deref() != Some(directory) {
            continue;
        }
        let own = private_tmp_path(dirs, directory);
        for path in &needed {
            let Some(entry) = path.strip_prefix(directory).ok().and_then(|within| within.iter().next()) else {
                continue;
            };
            keep_visible(&Handle::open(&directory.join(entry))?, &own.join(entry))?;
        }
        mount_bind_recursive(&own, directory)?;
    }
    Ok(())
}

/// Covers `directory` with an empty one. `own` stays visible if it is an entry of it.
fn hide(directory: &Path, own: &Path) -> io::Result<()> {
    let kept = (own.parent() == Some(directory)).then(|| Handle::open(own)).transpose()?;
    mount("tmpfs", directory, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=711,size=4k")?;
    kept.map_or(Ok(()), |kept| keep_visible(&kept, own))
}

/// Mounts `source` at `mount_point`, which is created if necessary. A tenant may control the last component of either.
fn keep_visible(source: &Handle, mount_point: &Path) -> io::Result<()> {
    let created = if source.metadata().is_dir() {
        fs::create_dir(mount_point)
    } else {
        fs::File::create_new(mount_point).map(drop)
    };
    match created {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let target = Handle::open(mount_point)?;
    if source.metadata().is_symlink() || target.metadata().is_symlink() {
        return Err(io::Error::other(format!("{} is a symlink", mount_point.display())));
    }
    Ok(mount_bind_recursive(source.proc_path(), target.proc_path())?)
}

/// Returns the directory that a replica sees as `directory`, which is one of [`TMP_DIRS`].
fn private_tmp_path(dirs: &ReplicaDir, directory: &Path) -> PathBuf {
    dirs.tmp().join(directory.strip_prefix("/").unwrap_or(directory).to_string_lossy().replace('/', "-"))
}

/// Deletes what the last run of a replica has left in its private `/tmp`. Creates the directories for the next run if `is_wanted`.
///
/// # Errors
/// Something cannot be deleted or created.
pub fn renew_private_tmp(dirs: &ReplicaDir, is_wanted: bool) -> io::Result<()> {
    use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
    remove_tree(&dirs.tmp())?;
    if !is_wanted {
        return Ok(());
    }
    fs::DirBuilder::new().mode(0o700).create(dirs.tmp())?;
    for directory in TMP_DIRS.map(|directory| private_tmp_path(dirs, Path::new(directory))) {
        fs::create_dir(&directory)?;
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o1777))?;
    }
    Ok(())
}

/// Makes all mounts read-only, except those of the kernel, the replica's own directory, its volumes and its private `/tmp`.
fn make_read_only(spec: &LaunchSpec, dirs: &ReplicaDir) -> io::Result<()> {
    let work = dirs.work();
    let writable = std::iter::once(&work).chain(&spec.exec_context.volumes).map(|directory| directory.canonicalize());
    let writable: Vec<PathBuf> = writable.collect::<io::Result<_>>()?;
    for directory in &writable {
        // As a separate mount, it can be skipped below.
        mount_bind_recursive(directory, directory)?;
    }
    let is_temporary = |path: &Path| spec.exec_context.private_tmp && TMP_DIRS.iter().any(|own| path == Path::new(own));
    for mount in Process::myself().and_then(|own| own.mountinfo()).map_err(io::Error::other)? {
        let path = unescaped(&mount.mount_point);
        let stays = writable.iter().any(|directory| path.starts_with(directory))
            || KERNEL_DIRS.iter().any(|directory| path.starts_with(directory))
            || is_temporary(&path);
        if stays || mount.mount_options.contains_key("ro") {
            continue;
        }
        match mount_remount(&path, flags(&mount) | MountFlags::BIND | MountFlags::RDONLY, c"") {
            // Another mount shadows it, or it denies access even to root.
            Ok(()) | Err(Errno::INVAL | Errno::NOENT | Errno::NOTDIR | Errno::ACCESS) => {}
            Err(error) => return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
        }
    }
    Ok(())
}

/// Returns the mount flags that a remount would clear unless it repeats them. The kernel preserves the atime flags.
fn flags(mount: &MountInfo) -> MountFlags {
    let known = [
        ("nosuid", MountFlags::NOSUID),
        ("nodev", MountFlags::NODEV),
        ("noexec", MountFlags::NOEXEC),
        ("nosymfollow", MountFlags::NOSYMFOLLOW),
    ];
    let set = known.into_iter().filter(|(name, _)| mount.mount_options.contains_key(*name));
    set.fold(MountFlags::empty(), |flags, (_, flag)| flags | flag)
}

/// Decodes the octal escapes in a `mountinfo` path, such as `\040` for a space.
fn unescaped(path: &Path) -> PathBuf {
    let escaped = path.as_os_str().as_encoded_bytes();
    let mut out = Vec::with_capacity(escaped.len());
    let mut at = 0;
    while let Some(byte) = escaped.get(at) {
        let digits = if *byte == b'\\' { escaped.get(at + 1..at + 4) } else { None };
        let code = digits.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        out.push(code.unwrap_or(*byte));
        at += if code.is_some() { 4 } else { 1 };
    }
    PathBuf::from(OsString::from_vec(out))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remount_keeps_restrictive_flags() {
        let line = "36 35 98:0 / /mnt/a\\040b\\134 rw,nosuid,noexec,relatime master:1 - ext4 /dev/sda rw";
        let mount = MountInfo::from_line(line).unwrap();
        assert_eq!(flags(&mount), MountFlags::NOSUID | MountFlags::NOEXEC);
        assert_eq!(unescaped(&mount.mount_point), Path::new("/mnt/a b\\"));
        assert_eq!(unescaped(Path::new("/a\\0")), Path::new("/a\\0"));
    }

    #[test]
    fn a_private_tmp_is_empty_at_each_start() {
        let directory = tempfile::tempdir().unwrap();
        let dirs = ReplicaDir::new(directory.path());
        renew_private_tmp(&dirs, true).unwrap();
        let own = private_tmp_path(&dirs, Path::new("/var/tmp"));
        fs::write(own.join("left"), "").unwrap();
        renew_private_tmp(&dirs, true).unwrap();
        assert!(own.ends_with("tmp/var-tmp") && fs::read_dir(&own).unwrap().count() == 0);
        renew_private_tmp(&dirs, false).unwrap();
        assert!(!dirs.tmp().exists());
    }
}
