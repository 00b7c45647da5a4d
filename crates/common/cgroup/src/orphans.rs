use std::fs;
use std::path::PathBuf;

use rustix::process::{Pid, Signal, kill_process};

use super::cgroups_with_descendants;
use crate::oom_kills;

/// The processes that remain in a replica's cgroups after its main process has exited.
#[derive(Debug)]
pub struct OrphanProcesses {
    groups: Vec<PathBuf>,
    kills_before: u64,
}

impl OrphanProcesses {
    /// Takes a baseline of the OOM kill count. Call it before the process joins `groups`.
    pub fn new(groups: &[PathBuf]) -> Self {
        Self { groups: groups.to_vec(), kills_before: oom_kills(groups) }
    }

    /// True if any process was OOM-killed since the baseline.
    pub fn was_oom_killed(&self) -> bool {
        oom_kills(&self.groups) > self.kills_before
    }

    /// Kills every process in the cgroups and returns their number.
    pub fn kill(&self) -> usize {
        let mut found = 0;
        for group in cgroups_with_descendants(&self.groups) {
            let members = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
            for pid in members.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)) {
                let _ = kill_process(pid, Signal::KILL);
                found += 1;
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_kills_count() {
        for file in ["memory.events", "memory.oom_control"] {
            let group = tempfile::tempdir().unwrap();
            let set =
                |count: u32| fs::write(group.path().join(file), format!("under_oom 0\noom_kill {count}\n")).unwrap();
            set(3);
            let leftovers = OrphanProcesses::new(&[group.path().to_owned()]);
            assert!(!leftovers.was_oom_killed());
            set(4);
            assert!(leftovers.was_oom_killed());
        }
    }

    #[test]
    fn no_group_leaves_nothing() {
        let leftovers = OrphanProcesses::new(&["/nowhere".into()]);
        assert_eq!((leftovers.kill(), leftovers.was_oom_killed()), (0, false));
    }
}
