//! Converts a Compose file to `icefield.star`, with a note for everything that is changed or skipped.
//!
//! It does no I/O: other project files are accessed through [`ProjectFiles`].

mod mounts;
mod ports;
mod project;
mod service;
mod settings;
#[cfg(test)]
mod tests;
mod variables;

use std::fmt;

pub use project::convert;

/// The size limit for the Compose file and the files that it references, in bytes.
pub const MAX_FILE_SIZE: usize = 1 << 20;

/// The directory of a Compose file. Paths are relative to it and contain no `..`.
pub trait ProjectFiles {
    /// Returns the file type at a path.
    fn kind(&self, path: &str) -> ProjectEntry;
    /// Reads a file. Returns `None` if it is missing, not text, or larger than [`MAX_FILE_SIZE`].
    fn read(&self, path: &str) -> Option<String>;
}

/// The file type at a project path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProjectEntry {
    /// A missing path or an empty directory.
    Empty,
    /// A non-empty directory.
    Directory,
    /// A file that is not executable.
    File,
    /// An executable file.
    Program,
}

/// The result of a conversion.
#[derive(Debug)]
pub struct ComposeConversion {
    /// The text of `icefield.star`. It has the notes as comments.
    pub starlark: String,
    /// The differences from the Compose file.
    pub notes: Vec<ComposeNote>,
}

/// A note about a Compose setting that was changed or skipped, or that needs manual action.
#[derive(Debug)]
pub struct ComposeNote {
    /// The converted service name; `None` for a note about the whole file.
    pub service: Option<String>,
    /// The message, in one line without control characters.
    pub message: String,
}

impl fmt::Display for ComposeNote {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.service {
            Some(service) => write!(formatter, "{service}: {}", self.message),
            None => formatter.write_str(&self.message),
        }
    }
}

/// An error converting a Compose file.
#[derive(Debug, thiserror::Error)]
pub enum ComposeError {
    /// The text is not YAML, or its aliases or its depth exceed the parser's budget.
    #[error("invalid YAML: {0}")]
    Syntax(String),
    /// The file has no convertible service.
    #[error("no services with an image or a build found")]
    NoServices,
    /// The file exceeds a limit of the conversion.
    #[error("the Compose file is too large once its variables and referenced files are included; split it")]
    TooLarge,
    /// A string has a malformed reference to a variable, or a NUL character.
    #[error("{0:?} has a NUL character or a malformed ${{…}}; write $$ for a literal $")]
    Interpolation(String),
}
