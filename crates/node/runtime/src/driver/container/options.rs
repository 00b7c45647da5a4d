//! The options of `podman run` for a container's namespaces and its process.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use icefield_cgroup::oom_score_adjustment;
use icefield_spec::{Capability, Container, ContainerOptions, Limit, LimitedResource, ProcessSettings};
use rustix::process::{Resource, geteuid, getrlimit};

use crate::StartError;
use crate::accounts::ContainerIds;
use crate::driver::Launch;
use crate::driver::exec::expand_variables;
use crate::driver::sandbox::host_name;

/// The capabilities that Podman grants by default. Docker's defaults also have `NET_RAW`, and `MKNOD` and `AUDIT_WRITE`, which only
/// have an effect outside a user namespace.
const PODMAN_CAPABILITIES: [&str; 11] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Returns the host ID of the container's root, if the agent gives the replica a user namespace.
fn mapped_root(launch: &Launch<'_>) -> Option<u32> {
    launch.account.map(|account| account.uid).filter(|uid| ContainerIds::HOST_ID_RANGE.contains(uid))
}

/// Returns the options for a user namespace whose root has the host ID `root`.
pub(super) fn user_namespace(root: u32) -> [String; 2] {
    ["uid", "gid"].map(|id| format!("--{id}map=0:{root}:{}", ContainerIds::SIZE))
}

/// Returns the options of the replica's first container, which configure its user, UTS, IPC and network namespaces.
pub(super) fn create_namespaces(launch: &Launch<'_>) -> Vec<String> {
    let container = launch.unit.run.containers().next();
    let mut options = vec![format!("--hostname={}", host_name(launch))];
    if let Some(root) = mapped_root(launch) {
        options.extend(user_namespace(root));
    }
    let Some(container) = container else { return options };
    options.extend(container.options.shm_size.map(|size| format!("--shm-size={}", size.get())));
    // As under Docker, every user may ping. The kernel rejects unmapped groups, and a rootless agent may have fewer than these.
    if !container.host_network && geteuid().is_root() {
        options.push(format!("--sysctl=net.ipv4.ping_group_range=0 {}", ContainerIds::SIZE - 1));
    }
    // Podman parses this option as CSV.
    options.extend(container.options.sysctls.iter().map(|(name, value)| format!("--sysctl=\"{name}={value}\"")));
    options
}

/// Returns the options that join the user, UTS and IPC namespaces of the container `first`.
pub(super) fn join_namespaces(launch: &Launch<'_>, first: &str) -> Vec<String> {
    let mut options = vec![format!("--uts=container:{first}"), format!("--ipc=container:{first}")];
    if mapped_root(launch).is_some() {
        options.push(format!("--userns=container:{first}"));
    }
    options
}

/// Returns the extra hosts of a replica with host networking. Others get their whole `/etc/hosts` with their network.
pub(super) fn extra_hosts(main: Option<&Container>) -> Vec<String> {
    let Some(main) = main.filter(|main| main.host_network) else { return Vec::new() };
    let option = |(name, address): (&String, &String)| {
        let address = if address == ContainerOptions::HOST_GATEWAY { "127.0.0.1" } else { address };
        format!("--add-host={name}:{address}")
    };
    main.options.extra_hosts.iter().map(option).collect()
}

pub(super) fn user(launch: &Launch<'_>, container: Option<&Container>) -> Option<String> {
    if let Some(account) = launch.account
        && !account.is_root()
        && mapped_root(launch).is_none()
    {
        return Some(format!("--user={}:{}", account.uid, account.gid));
    }
    Some(format!("--user={}", container?.user.as_ref()?))
}

pub(super) fn capabilities(container: &Container, process: &ProcessSettings) -> Vec<String> {
    let names = |set: &BTreeSet<Capability>| -> BTreeSet<&'static str> { set.iter().map(|one| one.name()).collect() };
    let declared = names(&container.options.cap_add);
    let granted = names(&process.capabilities);
    let dropped = &names(&container.options.cap_drop) - &(&declared | &granted);
    // Unlike Docker, Podman gives added capabilities to users other than root, so one of its defaults is only kept.
    let mut added = &(&declared - &BTreeSet::from(PODMAN_CAPABILITIES)) | &granted;
    // The node drops packets with forged addresses, but only those from a replica's own network.
    if !container.host_network && !dropped.contains("NET_RAW") {
        added.insert("NET_RAW");
    }
    let added = added.into_iter().map(|name| format!("--cap-add={name}"));
    added.chain(dropped.into_iter().map(|name| format!("--cap-drop={name}"))).collect()
}

pub(super) fn process(launch: &Launch<'_>) -> Result<Vec<String>, StartError> {
    let process = &launch.unit.process;
    let mut options: Vec<String> = process.groups.iter().map(|group| format!("--group-add={group}")).collect();
    options.extend(process.umask.map(|umask| format!("--umask={umask}")));
    options.extend(process.read_only_root.then(|| "--read-only".to_owned()));
    if let Some(workdir) = &process.workdir {
        let workdir = expand_variables(launch, std::slice::from_ref(workdir))?.concat();
        options.push(format!("--workdir={}", Path::new("/").join(workdir).display()));
    }
    if launch.unit.is_burstable() {
        options.push(format!("--oom-score-adj={}", oom_score_adjustment(launch.unit.memory)));
    }
    options.extend(rlimits(process.limits.clone())?);
    Ok(options)
}

pub(super) fn rlimits(mut limits: BTreeMap<LimitedResource, Limit>) -> Result<Vec<String>, StartError> {
    // Podman would set these two higher than the agent's own, which are the operator's.
    let highest = |resource| getrlimit(resource).maximum;
    // Podman lowers its own limit to the number of PIDs, and may not be able to raise it again.
    let ids = fs::read_to_string("/proc/sys/kernel/pid_max").ok().and_then(|text| text.trim().parse().ok());
    let processes = highest(Resource::Nproc).into_iter().chain(ids).min();
    for (resource, own) in [(LimitedResource::Nofile, highest(Resource::Nofile)), (LimitedResource::Nproc, processes)] {
        limits.entry(resource).or_insert(own.map_or(Limit::Unlimited, Limit::AtMost));
    }
    let mut options = Vec::new();
    for (resource, limit) in limits {
        crate::launch::check_limit(resource, limit).map_err(StartError::permanent)?;
        let number = if limit == Limit::Unlimited { "-1".to_owned() } else { limit.to_string() };
        options.push(format!("--ulimit={}={number}:{number}", resource.as_str()));
    }
    Ok(options)
}
