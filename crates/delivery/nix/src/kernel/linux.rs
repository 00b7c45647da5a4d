//! The mechanisms of Linux for confining a process.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use icefield_spec::Bytes;
use landlock::{
    ABI, Access as _, AccessFs, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _, Scope, path_beneath_rules,
};
use procfs::process::Process;
use procfs::{Current as _, Meminfo};
use rustix::process::{Signal, set_parent_process_death_signal};

/// Returns the machine's memory, in bytes.
pub(crate) fn total_memory() -> Option<u64> {
    Some(Meminfo::current().ok()?.mem_total)
}

/// Returns the memory usage of a process, including swap.
pub(crate) fn memory_of(pid: rustix::process::Pid) -> Option<Bytes> {
    let status = Process::new(pid.as_raw_pid()).and_then(|process| process.status()).ok()?;
    Some(Bytes::new((status.rssanon.unwrap_or(0) + status.vmswap.unwrap_or(0)) << 10))
}

/// Limits the calling thread, and the processes that it starts, to these paths.
pub(crate) fn restrict_this_thread(readable: &[PathBuf], writable: &[PathBuf]) -> io::Result<()> {
    let restrict = || {
        let read = AccessFs::from_read(ABI::V3);
        let all = AccessFs::from_all(ABI::V3);
        let rules = Ruleset::default().handle_access(all)?.scope(Scope::from_all(ABI::V6))?.create()?;
        let rules = rules.add_rules(path_beneath_rules(readable, read))?;
        rules.add_rules(path_beneath_rules(writable, all))?.restrict_self()
    };
    restrict().map(drop).map_err(io::Error::other)
}

/// Sets the parent-death signal, so that the process is killed when the spawning thread exits. A CPU-bound Nix ignores other signals.
#[expect(unsafe_code, reason = "the parent-death signal can only be set by the child process")]
pub(crate) fn kill_on_parent_death(command: &mut Command) {
    // SAFETY: the closure makes one system call, and neither allocates nor takes a lock.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
}
