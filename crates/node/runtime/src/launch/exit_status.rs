use std::io::{self, Write as _};

/// The exit status after a failed exec, as in shells.
pub(crate) const EXIT_EXEC_FAILED: i32 = 127;

/// The exit status for an internal supervisor error.
pub(crate) const EXIT_INTERNAL_ERROR: i32 = 70;

/// Prints the reason why a program was not executed, and returns the exit status for that.
pub(crate) fn fail(error: &dyn std::fmt::Display) -> i32 {
    // There is nowhere else to report a failure.
    let _ = writeln!(io::stderr(), "{error}");
    EXIT_EXEC_FAILED
}
