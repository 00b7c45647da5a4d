use std::io::{self, Write as _};
use std::path::Path;

use super::command::{become_part, order};
use super::{FAILED, NOT_EXECUTED};
use crate::data::ReplicaHome;

/// Writes an archive of the file or folder at `path` to standard output, as the user of the replica in `folder`. Returns the exit
/// status.
pub(super) fn pack(folder: &Path, path: &Path) -> i32 {
    let mut status = 0;
    as_replica(folder, || {
        let packed = icefield_archive::pack(path, io::stdout().lock(), |path, error| {
            status = 1;
            print_error(&format!("{} is left out: {error}", path.display()));
        });
        packed.map_err(|error| format!("{}: {error}", path.display()))
    })
    .unwrap_or(status)
}

/// Unpacks the archive on standard input at `path`, as the user of the replica in `folder`. Returns the exit status.
pub(super) fn unpack(folder: &Path, path: &Path) -> i32 {
    let mut status = 0;
    as_replica(folder, || {
        let unpacked = icefield_archive::unpack(io::stdin().lock(), path, |path| {
            status = 1;
            print_error(&format!(
                "{path} is left out: it is a link that leads out of the copy, or neither a file nor a folder"
            ));
        });
        unpacked.map(drop).map_err(|error| error.to_string())
    })
    .unwrap_or(status)
}

/// Calls `work` with the user and the control groups of a replica. Returns the exit status if that fails.
fn as_replica(folder: &Path, work: impl FnOnce() -> Result<(), String>) -> Option<i32> {
    let home = ReplicaHome::new(folder);
    if let Err(error) = order(&home).and_then(|order| become_part(&order, &home)) {
        print_error(&error.to_string());
        return Some(NOT_EXECUTED);
    }
    work().err().map(|error| {
        print_error(&error);
        FAILED
    })
}

fn print_error(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}
