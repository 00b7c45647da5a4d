use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use super::bounded::{deadline, run_until};
use crate::data::ReplicaDir;
use crate::launch::{EXIT_INTERNAL_ERROR, enter_replica, fail, read_spec, variables};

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
        enter_replica(&spec, &dirs)
    });
    if let Err(error) = joined {
        return fail(&error);
    }
    run_until(Command::new(program).args(arguments).env_clear().envs(variables()), deadline)
}
