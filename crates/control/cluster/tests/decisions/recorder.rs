//! Records the commands of tests, as raw material for the logs that `replay.rs` keeps.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use icefield_api::StateVersion;

/// Appends a proposal to this test's log, if `RECORD_LOGS` names a directory.
pub(crate) fn record(version: StateVersion, proposal: &str) {
    let Some(directory) = std::env::var_os("RECORD_LOGS") else { return };
    let path = Path::new(&directory).join(std::thread::current().name().unwrap());
    let mut log = File::options().create(true).append(true).open(path).unwrap();
    writeln!(log, "[{},{proposal}]", version.get()).unwrap();
}
