use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use icefield_cgroup::groups_of;

use super::bounded::{deadline, run_until};
use crate::data::{ReplicaDir, record};
use crate::launch::{EXIT_INTERNAL_ERROR, ProcessRecord, enter_replica, fail, read_spec, variables};
use crate::process::Process;

/// Runs a health check of the replica in `directory`, with the same user and within the same limits. Returns its exit status.
///
/// When `program` exits, or after `limit` milliseconds, all of its descendants are killed.
pub(super) fn run(directory: &Path, limit: &str, program: &Path, arguments: &[OsString]) -> i32 {
    let Some(deadline) = deadline(limit) else { return EXIT_INTERNAL_ERROR };
    let dirs = ReplicaDir::new(directory);
    let joined = read_spec(&dirs).and_then(|spec| {
        // `program` is the shim again, which enters the sandbox. This process stays outside, so that it can kill it.
        if spec.sandbox.is_some() {
            return Ok(());
        }
        if spec.units.is_some() {
            join_unit(&dirs);
        }
        enter_replica(&spec, &dirs)
    });
    if let Err(error) = joined {
        return fail(&error);
    }
    run_until(Command::new(program).args(arguments).env_clear().envs(variables()), deadline)
}

/// Moves this process into the cgroups of the unit that systemd runs for a replica, so that its limits hold here, too. A
/// user's manager may forbid that.
pub(super) fn join_unit(dirs: &ReplicaDir) {
    let record = record::read_or_warn::<ProcessRecord>(&dirs.process());
    let process = record.map(|record| record.process).filter(Process::is_alive);
    for group in process.and_then(|process| process.pid()).map(groups_of).unwrap_or_default() {
        let _ = std::fs::write(group.join("cgroup.procs"), "0");
    }
}
