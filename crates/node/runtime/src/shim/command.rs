use std::path::Path;

use crate::data::ReplicaDir;
use crate::driver::driver_of;
use crate::launch::{Task, fail, read_spec};

/// Has the driver do a task beside the replica in `folder`, and returns the exit status.
pub(super) fn run(folder: &Path, task: &Task) -> i32 {
    let home = ReplicaDir::new(folder);
    read_spec(&home).map_or_else(|error| fail(&error), |order| driver_of(&order).exec(&order, &home, task))
}
