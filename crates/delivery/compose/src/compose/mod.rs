//! Turns a Compose file into an Icefield declaration, with a note on everything that is changed or left out.
//!
//! It does no I/O: [`ProjectFiles`] answers for the files beside the Compose file.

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

/// The largest Compose file, and the largest file beside it that is worth reading, in bytes.
pub const MAX_FILE_SIZE: usize = 1 << 20;

/// The directory of a Compose file. Paths are relative to it and contain no `..`.
pub trait ProjectFiles {
    /// Returns the kind of thing at a path.
    fn kind(&self, path: &str) -> ProjectEntry;
    /// Reads a file. Returns `None` if it is missing, not text, or larger than [`MAX_FILE_SIZE`].
    fn read(&self, path: &str) -> Option<String>;
}

/// The kind of thing at a path of a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProjectEntry {
    /// Nothing, or a directory without entries.
    Empty,
    /// A directory with entries.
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

/// A part of a Compose file that is changed or left out, or that needs a step by hand.
#[derive(Debug)]
pub struct ComposeNote {
    /// The service's name in the declaration; `None` for the whole file.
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

/// The reason why a Compose file has no declaration.
#[derive(Debug, thiserror::Error)]
pub enum ComposeError {
    /// The text is not YAML, or its aliases or its depth exceed the parser's budget.
    #[error("invalid YAML: {0}")]
    Syntax(String),
    /// No service can be declared.
    #[error("no services with an image or a build found")]
    NoServices,
    /// The file exceeds a limit of the conversion.
    #[error("the Compose file is too large once its variables and referenced files are included; split it")]
    TooLarge,
    /// A text has a malformed reference to a variable, or a NUL character.
    #[error("{0:?} has a NUL character or a malformed ${{…}}; write $$ for a literal $")]
    Interpolation(String),
}
