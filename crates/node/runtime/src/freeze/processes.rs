use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;

use icefield_cgroup::cgroups_with_descendants;

use super::FreezeError;
use crate::data::{ReplicaDir, record};
use crate::launch::LaunchSpec;
use crate::process::lock_holder;
use crate::process::table::{self, Entry};

/// Finds the processes of some replicas.
#[derive(Debug, Default)]
pub(super) struct ReplicaProcesses {
    /// The PIDs of their supervisors. These keep running, because they fence singletons.
    pub(super) supervisors: Vec<u32>,
    /// Their cgroups, of either version.
    pub(super) groups: Vec<PathBuf>,
}

impl ReplicaProcesses {
    /// Reads the records of `replicas`, which need not be running.
    pub(super) fn find(replicas: &[ReplicaDir]) -> Result<Self, FreezeError> {
        let mut found = Self::default();
        for dirs in replicas {
            let spec = record::read::<LaunchSpec>(&dirs.run()).map_err(io::Error::other)?;
            let spec = spec.ok_or(FreezeError::Disturbed)?;
            found.supervisors.extend(lock_holder(&dirs.lock())?);
            found.groups.extend(spec.groups);
        }
        Ok(found)
    }

    /// Returns the cgroups that have a freezer. That of cgroup v1 is not used: its processes cannot be killed, and so not fenced.
    pub(super) fn groups_with_freezer(&self) -> Vec<PathBuf> {
        self.groups.iter().filter(|group| group.join("cgroup.freeze").exists()).cloned().collect()
    }

    /// Returns the cgroups that can be frozen now. One with a kernel thread never reports that it is, and the KVM of Linux 6.1 puts one
    /// into the cgroup of each VM.
    pub(super) fn freezable_groups(&self) -> Vec<PathBuf> {
        // Within a PID namespace, a kernel thread is listed as 0.
        let is_kernel_thread = |pid| pid == 0 || Entry::read(pid).is_ok_and(|entry| entry.is_kernel_thread);
        let mut groups = self.groups_with_freezer();
        groups.retain(|group| !members_of(std::slice::from_ref(group)).into_iter().any(is_kernel_thread));
        groups
    }

    /// Returns the processes outside of the cgroups `frozen`, by PID. Kernel threads are omitted: they ignore signals, and write no files.
    pub(super) fn outside_of(&self, frozen: &[PathBuf]) -> BTreeMap<u32, Entry> {
        let all = table::all();
        let mut children = BTreeMap::<u32, Vec<u32>>::new();
        for entry in &all {
            children.entry(entry.parent).or_default().push(entry.pid);
        }
        let mut members = members_of(&self.groups);
        let mut parents = self.supervisors.clone();
        while let Some(parent) = parents.pop() {
            let descendants = children.remove(&parent).unwrap_or_default();
            members.extend(&descendants);
            parents.extend(descendants);
        }
        // A command that has entered a container does not descend from its supervisor.
        let own = pid_namespace(std::process::id());
        let containers: BTreeSet<_> =
            members.iter().filter_map(|pid| pid_namespace(*pid)).filter(|other| Some(other) != own.as_ref()).collect();
        let is_in_container =
            |pid| !containers.is_empty() && pid_namespace(pid).is_some_and(|other| containers.contains(&other));
        let frozen = members_of(frozen);
        all.into_iter()
            .filter(|entry| !entry.is_kernel_thread && !frozen.contains(&entry.pid))
            .filter(|entry| members.contains(&entry.pid) || is_in_container(entry.pid))
            .map(|entry| (entry.pid, entry))
            .collect()
    }
}

fn members_of(groups: &[PathBuf]) -> BTreeSet<u32> {
    let mut members = BTreeSet::new();
    for group in groups.iter().flat_map(|group| cgroups_with_descendants(std::slice::from_ref(group))) {
        // A cgroup that was removed meanwhile has no members.
        let pids = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
        members.extend(pids.lines().filter_map(|pid| pid.parse::<u32>().ok()));
    }
    members
}

fn pid_namespace(pid: u32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/pid")).ok()
}
