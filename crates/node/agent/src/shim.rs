use std::ffi::OsString;
use std::path::Path;

use crate::floating_ip;

/// Runs one of the helper processes that outlive an agent, and returns its exit status. `args` follow the hidden subcommand that
/// [`crate::AgentConfig::shim_command`] names.
pub fn shim_main(args: impl Iterator<Item = OsString>) -> i32 {
    let args: Vec<OsString> = args.collect();
    match args.as_slice() {
        [command, directory] if command == floating_ip::SHIM_COMMAND => {
            i32::from(floating_ip::supervise(Path::new(directory)).is_err())
        }
        _ => icefield_runtime::shim::shim_main(args.into_iter()),
    }
}
