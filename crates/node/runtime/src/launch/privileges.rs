use std::io;

use icefield_cgroup::max_tasks;
use rustix::fs::{Gid, Mode, Uid};
use rustix::process::{Resource, getrlimit, setrlimit, umask};
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, configure_capability_in_ambient_set,
    remove_capability_from_bounding_set, set_capabilities, set_keep_capabilities, set_no_new_privs, set_thread_groups,
    set_thread_res_gid, set_thread_res_uid,
};

use super::LaunchSpec;
use crate::Account;

/// The lowest unprivileged port.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Makes this process run as the replica's user, if that is not the agent's. It gets that user's groups, cannot gain privileges,
/// and its number of processes is limited. It loses all capabilities, except the declared ones and the one that a declared port
/// below 1024 needs. Root keeps its privileges, unless the service declares which capabilities it has.
///
/// The process must have only one thread, because the kernel changes nothing but the calling thread.
pub(super) fn switch_user(spec: &LaunchSpec) -> io::Result<()> {
    let Some(account) = &spec.account else { return Ok(()) };
    // The agent's umask protects its own secrets, and is too strict for other programs.
    umask(Mode::from_raw_mode(0o022));
    let declared = spec.exec_context.capability_set();
    if account.is_root() && declared.is_empty() {
        let has_groups = account.group.is_some() || !account.groups.is_empty();
        return if has_groups { become_user(account) } else { Ok(()) };
    }
    if !account.is_root() {
        limit_processes()?;
    }
    let kept = declared | kept_capabilities(spec.incarnation.ports.values().copied());
    let missing = declared.difference(capabilities(None)?.permitted);
    if !missing.is_empty() {
        return Err(io::Error::other(format!(
            "the agent itself lacks capabilities that the service needs: {missing:?}"
        )));
    }
    for capability in CapabilitySet::all().difference(kept).iter() {
        match remove_capability_from_bounding_set(capability) {
            // An older kernel does not know all capabilities.
            Err(error) if error != rustix::io::Errno::INVAL => return Err(error.into()),
            _ => {}
        }
    }
    set_keep_capabilities(!kept.is_empty())?;
    become_user(account)?;
    set_capabilities(None, CapabilitySets { effective: kept, permitted: kept, inheritable: kept })?;
    for capability in kept.iter() {
        configure_capability_in_ambient_set(capability, true)?;
    }
    if account.is_root() { Ok(()) } else { Ok(set_no_new_privs(true)?) }
}

fn become_user(account: &Account) -> io::Result<()> {
    let user = Uid::from_raw(account.uid);
    let group = Gid::from_raw(account.group.unwrap_or(account.gid));
    // Its own directories belong to the user's group, even if its processes have another one.
    let own = account.group.map(|_| account.gid);
    let groups: Vec<Gid> = account.groups.iter().copied().chain(own).map(Gid::from_raw).collect();
    set_thread_groups(&groups)?;
    set_thread_res_gid(group, group, group)?;
    set_thread_res_uid(user, user, user)?;
    Ok(())
}

/// Returns the capabilities that a program needs to listen on `ports`.
fn kept_capabilities(mut ports: impl Iterator<Item = u16>) -> CapabilitySet {
    match ports.any(|port| port < FIRST_UNPRIVILEGED_PORT) {
        true => CapabilitySet::NET_BIND_SERVICE,
        false => CapabilitySet::empty(),
    }
}

/// Sets `RLIMIT_NPROC`, because the pids cgroup controller is not always available.
fn limit_processes() -> io::Result<()> {
    let mut limit = getrlimit(Resource::Nproc);
    limit.maximum = [limit.maximum, max_tasks()].into_iter().flatten().min();
    limit.current = limit.maximum;
    Ok(setrlimit(Resource::Nproc, limit)?)
}
