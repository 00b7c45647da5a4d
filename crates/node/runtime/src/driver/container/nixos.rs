//! The root file system and the options of a NixOS container. `nix/container-init.sh` is the other half.
//!
//! Podman gets a root that is empty but for the store paths of one closure. The container itself then moves onto its volume, so no
//! privileged program ever looks into that.

use std::path::Path;

use super::closure;
use super::spec::Root;
use crate::StartError;
use crate::accounts::ContainerIds;
use crate::driver::{DriverHost, Launch, built_closure};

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

/// Returns the root of a replica, whose store paths are mounted from the directory `store`.
pub(super) fn root(host: &DriverHost, launch: &Launch<'_>, store: &Path) -> Result<Root, StartError> {
    if !launch.account.is_some_and(|account| ContainerIds::HOST_ID_RANGE.contains(&account.uid)) {
        return Err(StartError::permanent("a NixOS container needs a user namespace, so the agent must run as root"));
    }
    let system = built_closure(launch.unit, launch.system)?;
    let variables = launch.variables.keys().chain(launch.unit.secret_env.keys()).cloned();
    let mut root =
        closure::root(host, system, store, std::iter::once(format!("{system}/init")).chain(variables).collect())?;
    root.options.extend(OPTIONS.map(str::to_owned));
    Ok(root)
}
