//! The cgroup of a build. It also accounts for unmapped memory, such as tmpfs files and socket buffers.

use std::path::PathBuf;
use std::{fs, io};

use icefield_cgroup::{Cgroups, oom_kills};
use icefield_spec::{Bytes, Cpu};

/// The cgroups of one build, removed on drop. Empty if this process may not create cgroups.
pub(super) struct BuildCgroup(Vec<PathBuf>);

impl BuildCgroup {
    /// Applies a memory limit to a sandbox before its command starts. `first` is the PID of its init process.
    pub(super) fn attach(first: i32, memory: Bytes) -> io::Result<Self> {
        // The margin lets the watchdog act before the OOM killer in most cases, and kill all processes at once.
        let limit = Bytes::new(memory.get().saturating_add(memory.get() / 8));
        let group =
            Self(Cgroups::detect("git").create(&format!("build-{first}"), Cpu::from_millis(100), Some(limit))?);
        let children = fs::read_to_string(format!("/proc/{first}/task/{first}/children"))?;
        for process in children.split_whitespace().chain([first.to_string().as_str()]) {
            group.0.iter().try_for_each(|directory| fs::write(directory.join("cgroup.procs"), process))?;
        }
        Ok(group)
    }

    /// Returns true if any of its processes was OOM-killed.
    pub(super) fn was_oom_killed(&self) -> bool {
        oom_kills(&self.0) > 0
    }
}

impl Drop for BuildCgroup {
    fn drop(&mut self) {
        Cgroups::remove(&self.0);
    }
}
