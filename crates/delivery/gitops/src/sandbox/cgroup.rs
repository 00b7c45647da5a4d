//! The cgroup of a build. It counts the memory that no process has mapped, such as files in memory and buffers of sockets.

use std::fs;
use std::io;
use std::path::PathBuf;

use icefield_cgroup::{Cgroups, oom_kills};
use icefield_spec::{Bytes, Cpu};

/// The groups of one build; none if this process may create none. They are removed when this value is dropped.
pub(super) struct BuildCgroup(Vec<PathBuf>);

impl BuildCgroup {
    /// Limits a sandbox whose command has not begun. `first` is its first process.
    pub(super) fn around(first: i32, memory: Bytes) -> io::Result<Self> {
        // The margin lets the watchdog end most builds first, and with all their processes at once.
        let limit = Bytes::new(memory.get().saturating_add(memory.get() / 8));
        let group = Self(Cgroups::detect("git").create(&format!("build-{first}"), Cpu::from_millis(100), limit)?);
        let children = fs::read_to_string(format!("/proc/{first}/task/{first}/children"))?;
        for process in children.split_whitespace().chain([first.to_string().as_str()]) {
            group.0.iter().try_for_each(|directory| fs::write(directory.join("cgroup.procs"), process))?;
        }
        Ok(group)
    }

    /// Returns true if the kernel has killed one of its processes for want of memory.
    pub(super) fn was_oom_killed(&self) -> bool {
        oom_kills(&self.0) > 0
    }
}

impl Drop for BuildCgroup {
    fn drop(&mut self) {
        Cgroups::remove(&self.0);
    }
}
