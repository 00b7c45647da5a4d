use std::path::Path;

use crate::data::ReplicaDir;
use crate::driver::driver_of;
use crate::launch::{Task, fail, read_spec};

/// Has the driver run a task in the replica in `directory`, and returns the exit status.
pub(super) fn run(directory: &Path, task: &Task) -> i32 {
    let dirs = ReplicaDir::new(directory);
    read_spec(&dirs).map_or_else(|error| fail(&error), |spec| driver_of(&spec).exec(&spec, &dirs, task))
}
