//! Context for I/O errors.

use std::fmt::Display;
use std::io;

/// Adds the failed operation to an error.
pub(crate) trait Context<T> {
    /// Turns an error into `cannot WHAT: ERROR`.
    fn context(self, what: impl Display) -> io::Result<T>;
}

impl<T, E: Display> Context<T> for Result<T, E> {
    fn context(self, what: impl Display) -> io::Result<T> {
        self.map_err(|error| io::Error::other(format!("cannot {what}: {error}")))
    }
}
