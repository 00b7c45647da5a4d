use std::collections::{BTreeMap, BTreeSet};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::Process;
use super::table::{self, Entry};

/// Sends `signal` to the process group that `process` leads, if it still runs.
pub fn signal_group(process: &Process, signal: Signal) {
    if process.is_alive()
        && let Some(pid) = number(process.pid)
    {
        // The process has not created its group yet, so it is signalled alone. Any other error means that it has just exited, which is the
        // purpose of the signal anyway.
        if kill_process_group(pid, signal) == Err(rustix::io::Errno::SRCH) {
            signal_pid(pid, signal);
        }
    }
}

/// Sends `signal` to `process` alone, if it still runs.
pub fn signal_process(process: &Process, signal: Signal) {
    if process.is_alive()
        && let Some(pid) = number(process.pid)
    {
        signal_pid(pid, signal);
    }
}

/// Sends `signal` to `process`, even if its main thread has exited and only other threads run.
pub(crate) fn signal_threads(process: &Process, signal: Signal) {
    if Process::of(process.pid).is_ok_and(|current| current == *process)
        && let Some(pid) = number(process.pid)
    {
        signal_pid(pid, signal);
    }
}

/// Sends `signals`, one after the other, to every descendant of the calling process, which must be a child subreaper.
///
/// Each process group gets a signal as a whole, so that no member escapes it by starting another process meanwhile.
pub(crate) fn signal_descendants(signals: &[Signal]) {
    let own = std::process::id();
    let descendants = descendants(own, table::all());
    // A process that has just been started is still in the group of its parent, and thus perhaps in that of this process.
    let own_group = Entry::read(own).map_or(own, |entry| entry.group);
    let groups: BTreeSet<u32> =
        descendants.iter().map(|entry| entry.group).filter(|group| *group != own_group).collect();
    for signal in signals {
        for group in groups.iter().filter_map(|group| number(*group)) {
            signal_pgid(group, *signal);
        }
        for entry in descendants.iter().filter(|entry| entry.group == own_group) {
            if let Some(pid) = number(entry.pid) {
                signal_pid(pid, *signal);
            }
        }
    }
}

/// Sends `signals`, one after the other, to every descendant of `ancestor`, which must be a child of the calling process.
pub(crate) fn signal_descendants_of(ancestor: Pid, signals: &[Signal]) {
    let descendants = descendants(ancestor.as_raw_nonzero().get().unsigned_abs(), table::all());
    for signal in signals {
        for pid in descendants.iter().filter_map(|entry| number(entry.pid)) {
            signal_pid(pid, *signal);
        }
    }
}

/// Returns the name of the oldest child of the calling process that still runs.
pub(crate) fn first_descendant() -> Option<String> {
    let own = std::process::id();
    let children = table::all().into_iter().filter(|entry| entry.parent == own && !entry.has_exited());
    children.min_by_key(|entry| (entry.start, entry.pid)).map(|entry| entry.name)
}

/// Returns `pid` and its ancestors, nearest first.
pub fn pid_with_ancestors(pid: u32) -> Vec<u32> {
    let mut pid_with_ancestors = vec![pid];
    // A parent that ends meanwhile may be replaced by a process that descends from `pid`.
    while let Some(parent) = pid_with_ancestors.last().and_then(|pid| Entry::read(*pid).ok()).map(|entry| entry.parent)
        && parent != 0
        && !pid_with_ancestors.contains(&parent)
    {
        pid_with_ancestors.push(parent);
    }
    pid_with_ancestors
}

/// Returns the processes among `all` that `ancestor` or one of its descendants has started, and that have not exited.
pub(crate) fn descendants(ancestor: u32, all: Vec<Entry>) -> Vec<Entry> {
    let mut children: BTreeMap<u32, Vec<Entry>> = BTreeMap::new();
    for entry in all {
        children.entry(entry.parent).or_default().push(entry);
    }
    let mut found = Vec::new();
    let mut parents = vec![ancestor];
    while let Some(parent) = parents.pop() {
        for entry in children.remove(&parent).unwrap_or_default() {
            parents.push(entry.pid);
            found.push(entry);
        }
    }
    found.retain(|entry| !entry.has_exited());
    found
}

/// Kills what is left of the session that `leader` began, and returns the number of killed processes.
///
/// The kernel does not reuse a session's id while any of its processes exists. So every process with this session id belongs to `leader`,
/// unless all of them had exited and another process took the id.
pub fn kill_session(leader: &Process) -> usize {
    if !leader.is_from_current_boot() || leader.is_pid_reused() {
        return 0;
    }
    let of_it = |entry: &Entry| entry.session == leader.pid && leader.is_older_than(entry.start) && !entry.has_exited();
    kill(table::all().into_iter().filter(of_it))
}

/// Kills every child of the calling process.
///
/// A child subreaper becomes the parent of all descendants whose own parents have exited. So it reaches each of them by repeating this
/// until it has no children.
pub(crate) fn kill_descendants() {
    let own = std::process::id();
    kill(table::all().into_iter().filter(|entry| entry.parent == own));
}

fn kill(entries: impl Iterator<Item = Entry>) -> usize {
    let mut killed = 0;
    for pid in entries.filter_map(|entry| number(entry.pid)) {
        signal_pid(pid, Signal::KILL);
        killed += 1;
    }
    killed
}

fn number(pid: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(pid).ok()?)
}

/// Sends `signal` to `pid`, which may have exited. The caller must know that the PID was not reused.
pub fn signal_pid(pid: Pid, signal: Signal) {
    warn_unless_exited(kill_process(pid, signal), pid);
}

/// Like [`signal_pid`], for the process group with the ID `group`.
pub fn signal_pgid(group: Pid, signal: Signal) {
    warn_unless_exited(kill_process_group(group, signal), group);
}

fn warn_unless_exited(sent: rustix::io::Result<()>, pid: Pid) {
    if let Err(error) = sent
        && error != rustix::io::Errno::SRCH
    {
        tracing::warn!(throttled = true, pid = pid.as_raw_nonzero().get(), %error, "cannot signal a process");
    }
}
