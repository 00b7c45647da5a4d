use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::FreezeError;
use super::processes::ReplicaProcesses;
use crate::process::table::thread_states;
use crate::process::{Process, signal_threads};

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Keeps processes frozen until it is dropped: with the freezer of cgroup v2 where that works, and with SIGSTOP elsewhere.
#[derive(Debug)]
pub(super) struct Freezer<'a> {
    processes: &'a ReplicaProcesses,
    groups: Vec<PathBuf>,
    /// The processes that got SIGSTOP, parents first.
    stopped: Vec<Process>,
}

impl<'a> Freezer<'a> {
    /// Returns once every thread has left its system call and is frozen.
    pub(super) fn freeze(processes: &'a ReplicaProcesses, deadline: Instant) -> Result<Self, FreezeError> {
        let mut freezer = Self { processes, groups: processes.freezable_groups(), stopped: Vec::new() };
        for group in &freezer.groups {
            fs::write(group.join("cgroup.freeze"), "1")?;
        }
        while !(freezer.groups.iter().all(|group| is_frozen(group)) && freezer.stop_next_level()) {
            if Instant::now() >= deadline {
                return Err(FreezeError::TimedOut);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        freezer.stopped.retain(|process| is_stopped(process.pid()));
        Ok(freezer)
    }

    /// Signals the running processes whose parents have stopped. Returns true if none was running.
    ///
    /// A running parent would see its child stop, and shells and `su` act on that. In `vfork`, it could not even stop any more.
    fn stop_next_level(&mut self) -> bool {
        let all = self.processes.outside_of(&self.groups);
        let mut running = all.clone();
        running.retain(|pid, _| is_running(*pid));
        for entry in running.values().filter(|entry| !running.contains_key(&entry.parent)) {
            let Ok(process) = Process::of_entry(entry) else { continue };
            signal_threads(&process, Signal::STOP);
            if !self.stopped.contains(&process) {
                self.stopped.push(process);
            }
        }
        // A process may have forked after it was listed, just before it stopped or exited.
        running.is_empty() && self.processes.outside_of(&self.groups).keys().all(|pid| all.contains_key(pid))
    }

    /// Checks that everything is still frozen. A request to stop a replica, for one, comes with SIGCONT.
    pub(super) fn verify(&self) -> Result<(), FreezeError> {
        let holds = self.groups.iter().all(|group| is_frozen(group))
            && self.stopped.iter().map(Process::pid).all(is_stopped)
            && !self.processes.outside_of(&self.groups).into_keys().any(is_running);
        if holds { Ok(()) } else { Err(FreezeError::Disturbed) }
    }
}

impl Drop for Freezer<'_> {
    fn drop(&mut self) {
        for process in self.stopped.iter().rev() {
            signal_threads(process, Signal::CONT);
        }
        for group in &self.groups {
            // This fails only if the cgroup is gone.
            let _ = fs::write(group.join("cgroup.freeze"), "0");
        }
    }
}

/// Thaws everything that a killed [`Freezer`] may have frozen.
pub(super) fn thaw_all(processes: &ReplicaProcesses) {
    // Kernel threads come and go, so it may have used either method for any cgroup.
    let groups = processes.groups_with_freezer();
    let mut entries: Vec<_> = processes.outside_of(&[]).into_values().collect();
    entries.sort_by_key(|entry| entry.start);
    let stopped = entries.iter().filter_map(|entry| Process::of_entry(entry).ok()).collect();
    drop(Freezer { processes, groups, stopped });
}

fn is_frozen(group: &Path) -> bool {
    fs::read_to_string(group.join("cgroup.events")).is_ok_and(|events| events.lines().any(|line| line == "frozen 1"))
}

/// True if a thread of the process has neither stopped nor exited.
fn is_running(pid: u32) -> bool {
    thread_states(pid).any(|state| !matches!(state, 'T' | 't' | 'Z' | 'X'))
}

fn is_stopped(pid: u32) -> bool {
    thread_states(pid).any(|state| matches!(state, 'T' | 't'))
}
