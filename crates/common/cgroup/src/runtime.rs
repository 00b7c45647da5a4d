//! The cgroups that a container runtime creates within those of a replica.

use std::fs;
use std::io;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

use super::group::create_directories;
use super::hierarchy::{OwnCgroups, own_directories};

/// The maximum number of child cgroups that are visited per replica.
const MAX_SUBGROUPS: usize = 256;

/// True if this machine uses cgroup v1 for memory limits.
pub fn has_cgroup_v1() -> bool {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    OwnCgroups::parse(&text("/proc/self/mountinfo"), &text("/proc/self/cgroup")).memory.is_some()
}

/// Returns a replica's cgroup path as an OCI runtime that this process starts expects it.
pub fn path_for_runtime(groups: &[PathBuf]) -> Option<PathBuf> {
    let below = relative_path(groups.first()?)?;
    if is_cgroup_v1(groups.first()?) {
        // The agent's cgroup has another path in each hierarchy. A relative path begins there.
        return Some(below);
    }
    let group = groups.first()?;
    let mount = group.ancestors().take_while(|above| above.join("cgroup.controllers").exists()).last()?;
    Some(Path::new("/").join(group.strip_prefix(mount).ok()?))
}

/// Creates a replica's cgroups in the v1 hierarchies that only the OCI runtime uses.
///
/// The runtime would create them too, but it tries only once, and another agent may remove an empty directory above just then. For
/// systemd's hierarchy runc ignores that failure, and can then never run a command in the container.
pub fn prepare_for_runtime(groups: &[PathBuf]) {
    for group in groups.first().map(|group| cgroup_paths_in_v1_hierarchies(group)).unwrap_or_default() {
        // The runtime reports it if it needs a cgroup that cannot be created.
        let _ = create_directories(&group);
    }
}

/// Returns the cgroup for the processes that run a container, given that of its replica.
pub fn group_for_monitor(group: &Path) -> io::Result<PathBuf> {
    if is_cgroup_v1(group) {
        return Ok(group.to_owned());
    }
    // In cgroup v2, a cgroup that delegates controllers cannot contain processes.
    let own = group.join("monitor");
    fs::create_dir_all(&own).map(|()| own)
}

/// Returns the cgroups that Podman has made for a container within those of its replica.
pub fn container_cgroups(groups: &[PathBuf]) -> Vec<PathBuf> {
    cgroups_with_descendants(groups).into_iter().filter(|group| is_podmans(group)).collect()
}

fn is_podmans(group: &Path) -> bool {
    group.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"libpod-"))
}

/// Lets the user `owner` manage cgroups below the v2 cgroup of the container with the process `pid`. The files with the
/// container's limits stay root's. See "Delegation" in the kernel's `cgroup-v2.rst`.
///
/// # Errors
/// The container has no v2 cgroup of its own, or that cannot be changed.
pub fn delegate_to_container(pid: u32, owner: u32) -> io::Result<()> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let path = groups.lines().find_map(|line| line.strip_prefix("0::/"));
    let mount = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"]
        .into_iter()
        .map(Path::new)
        .find(|mount| mount.join("cgroup.controllers").exists());
    let group = mount.zip(path).map(|(mount, path)| mount.join(path)).filter(|group| group.ancestors().any(is_podmans));
    let group = group.ok_or_else(|| io::Error::other("systemd in a container needs cgroup v2"))?;
    // The agent must be able to list and remove them all.
    fs::write(group.join("cgroup.max.descendants"), (MAX_SUBGROUPS - 16).to_string())?;
    fs::write(group.join("cgroup.max.depth"), "10")?;
    ["", "cgroup.procs", "cgroup.threads", "cgroup.subtree_control"]
        .iter()
        .try_for_each(|file| chown(group.join(file), Some(owner), Some(owner)))
}

/// Returns `groups` and the cgroups within them, outer ones first.
pub fn cgroups_with_descendants(groups: &[PathBuf]) -> Vec<PathBuf> {
    let mut all = groups.to_vec();
    let mut at = 0;
    while let Some(group) = all.get(at)
        && all.len() < MAX_SUBGROUPS
    {
        let entries = fs::read_dir(group).into_iter().flatten().flatten();
        all.extend(entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()));
        at += 1;
    }
    all
}

/// Returns the directories with the name of a replica's cgroup in all hierarchies of cgroup v1. A runtime creates them even where the agent
/// has none.
pub(crate) fn cgroup_paths_in_v1_hierarchies(group: &Path) -> Vec<PathBuf> {
    let Some(below) = relative_path(group) else { return Vec::new() };
    if !is_cgroup_v1(group) {
        return Vec::new();
    }
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    own_directories(&text("/proc/self/mountinfo"), &text("/proc/self/cgroup"))
        .into_iter()
        .map(|own| own.join(&below))
        .collect()
}

/// Returns the relative part of a replica's cgroup path: `icefield/INSTANCE/REPLICA`.
fn relative_path(group: &Path) -> Option<PathBuf> {
    Some(group.strip_prefix(group.ancestors().nth(3)?).ok()?.to_owned())
}

fn is_cgroup_v1(group: &Path) -> bool {
    group.ancestors().nth(3).is_some_and(|own| !own.join("cgroup.controllers").exists())
}
