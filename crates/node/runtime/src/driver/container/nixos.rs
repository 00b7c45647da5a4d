//! The root file system and the options of a NixOS container. `nix/container-init.sh` is the other half.
//!
//! Podman gets a root that is empty but for the store paths of one closure. The container itself then moves onto its volume, so no
//! privileged program ever looks into that.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use icefield_nix::Nix;
use icefield_spec::{StopSignal, StorePath};

use super::spec::{Root, bind};
use crate::StartError;
use crate::accounts::ContainerIds;
use crate::context::Context as _;
use crate::driver::sandbox::{Draft, delete, text};
use crate::driver::{DriverHost, Launch, built_closure};

/// The maximum number of store paths in a container's closure. Each needs a bind mount and a Podman argument.
const MAX_PATHS: usize = 5_000;

pub(super) const OPTIONS: [&str; 9] = [
    "--cgroupns=private",
    "--tmpfs=/run:rw,exec,mode=755",
    "--no-hosts",
    // These count only in its user namespace. `PrivateNetwork=` needs NET_ADMIN; the node drops packets with forged addresses.
    "--cap-drop=all",
    "--cap-add=CHOWN,DAC_OVERRIDE,DAC_READ_SEARCH,FOWNER,FSETID,IPC_LOCK,IPC_OWNER,KILL,MKNOD,NET_ADMIN,NET_BIND_SERVICE,NET_RAW",
    "--cap-add=SETFCAP,SETGID,SETPCAP,SETUID,SYS_ADMIN,SYS_BOOT,SYS_CHROOT,SYS_NICE,SYS_PTRACE,SYS_RESOURCE",
    // The sandboxes of units mount file systems, and the kernel refuses a new /proc while parts of the old one are masked.
    "--security-opt=apparmor=unconfined",
    "--security-opt=unmask=/proc/*",
    "--env=PATH=/run/wrappers/bin:/run/current-system/sw/bin",
];

fn roots(host: &DriverHost) -> PathBuf {
    host.dirs.containers().join("nixos")
}

fn store_in(root: &Path, host: &DriverHost) -> PathBuf {
    root.join(host.nix.store_directory().trim_start_matches('/'))
}

/// Creates the root for `closure`, with a mount point for each of its paths. It blocks.
pub(super) fn prepare(host: &DriverHost, closure: &StorePath) -> io::Result<()> {
    let root = roots(host).join(closure.base_name());
    let Some(work) = Draft::of_missing(&root)? else { return Ok(()) };
    remove_unused(host);
    let paths = Nix::find(host.nix.clone()).and_then(|nix| nix.closure(closure)).map_err(io::Error::other)?.paths;
    if paths.len() > MAX_PATHS {
        return Err(io::Error::other(format!(
            "the container's closure has {} store paths; the limit is {MAX_PATHS}",
            paths.len()
        )));
    }
    let draft = work.directory().join("root");
    let store = store_in(&draft, host);
    fs::create_dir_all(&store)?;
    for directory in store.ancestors().take_while(|directory| directory.starts_with(&draft)) {
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    fs::set_permissions(roots(host), Permissions::from_mode(0o711))?;
    for path in paths.keys() {
        let source = host.nix.physical_path(path.as_str());
        let target = store.join(path.base_name());
        let kind = fs::symlink_metadata(&source)?.file_type();
        if kind.is_symlink() {
            // A mount would follow it, to any path of the node.
            symlink(fs::read_link(source)?, target)?;
        } else if kind.is_dir() {
            fs::create_dir(target)?;
        } else {
            File::create(target)?;
        }
    }
    rustix::fs::syncfs(File::open(&draft)?)?;
    fs::rename(draft, root)
}

/// Deletes the roots of closures that the agent has released.
pub(super) fn remove_unused(host: &DriverHost) {
    for root in Draft::sweep(&roots(host)) {
        if !host.dirs.closures().join(root.file_name()).is_symlink()
            && let Err(error) = delete(&root.path())
        {
            tracing::warn!("{error}");
        }
    }
}

/// Returns the root of a replica, whose store paths are mounted from the directory `store`.
pub(super) fn root(host: &DriverHost, launch: &Launch<'_>, store: &Path) -> Result<Root, StartError> {
    if !launch.account.is_some_and(|account| ContainerIds::HOST_ID_RANGE.contains(&account.uid)) {
        return Err(StartError::permanent("a NixOS container needs a user namespace, so the agent must run as root"));
    }
    let closure = built_closure(launch.unit, launch.system)?;
    let root = roots(host).join(closure.base_name());
    let mut options =
        store_mounts(host, &root, store).context("list the container's Nix closure").map_err(StartError::retryable)?;
    options.extend(OPTIONS.map(str::to_owned));
    let variables = launch.variables.keys().chain(launch.unit.secret_env.keys()).cloned();
    Ok(Root {
        image: vec!["--rootfs".into(), format!("{}:O", root.display())],
        arguments: std::iter::once(format!("{closure}/init")).chain(variables).collect(),
        options,
        stop_signal: StopSignal::Term,
        closure: Some(host.nix.physical_path(closure.as_str()).into()),
    })
}

fn store_mounts(host: &DriverHost, root: &Path, store: &Path) -> io::Result<Vec<String>> {
    let mut options = Vec::new();
    for entry in fs::read_dir(store_in(root, host))? {
        let entry = entry?;
        if !entry.file_type()?.is_symlink() {
            let path = text(&Path::new(host.nix.store_directory()).join(entry.file_name()));
            options.push(bind(&store.join(entry.file_name()), &path, "ro"));
        }
    }
    Ok(options)
}
