use std::io::{self, Write as _};
use std::path::Path;

use super::EXIT_INTERNAL_ERROR;

/// Writes an archive of the file or directory at `path` to stdout. Returns the exit status.
pub(crate) fn pack(path: &Path) -> i32 {
    let mut status = 0;
    let packed = icefield_archive::pack(path, io::stdout().lock(), |path, error| {
        status = 1;
        print_error(&format!("skipping {}: {error}", path.display()));
    });
    if let Err(error) = packed {
        print_error(&format!("{}: {error}", path.display()));
        return EXIT_INTERNAL_ERROR;
    }
    status
}

/// Unpacks the archive on stdin at `path`. Returns the exit status.
pub(crate) fn unpack(path: &Path) -> i32 {
    let mut status = 0;
    let unpacked = icefield_archive::unpack(io::stdin().lock(), path, |path| {
        status = 1;
        print_error(&format!("skipping {path}: it is a symlink that points outside the copy, or a special file"));
    });
    if let Err(error) = unpacked {
        print_error(&error.to_string());
        return EXIT_INTERNAL_ERROR;
    }
    status
}

fn print_error(line: &str) {
    // There is nowhere else to report a failure.
    let _ = writeln!(io::stderr(), "{line}");
}
