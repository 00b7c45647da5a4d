use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use rustix::process::setsid;

use crate::data::{ReplicaDir, record};
use crate::driver::driver_of;
use crate::launch::{EXIT_EXEC_FAILED, EXIT_INTERNAL_ERROR, ExecError, LaunchSpec, die_with_parent};

/// Has the driver start the replica in `directory`. Returns an exit status unless it execs.
pub(super) fn run(directory: &Path, parent: &str) -> i32 {
    let dirs = ReplicaDir::new(directory);
    if setsid().is_err() || !die_with_parent(parent) {
        return EXIT_INTERNAL_ERROR;
    }
    // This is opened now because the replica's user may not write there. It stays empty if the program starts.
    let start_error = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(dirs.start_error());
    let error = match record::read::<LaunchSpec>(&dirs.run()) {
        Ok(Some(spec)) => match driver_of(&spec).start(&spec, &dirs, parent) {
            Ok(()) => return 0,
            Err(error) => error,
        },
        Ok(None) => ExecError::NoLaunchSpec(dirs.run()),
        Err(error) => error.into(),
    };
    // If this cannot be written, the exit status alone must report the failure.
    let _ = start_error.and_then(|mut file| file.write_all(error.to_string().as_bytes()));
    EXIT_EXEC_FAILED
}
