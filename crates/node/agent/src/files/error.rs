use std::io;
use std::path::PathBuf;

use icefield_spec::template::TemplateError;
use icefield_spec::{Bytes, SecretName};

/// An error while rendering or writing a replica's files. It never includes their content.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    /// A template cannot be rendered. `file` is the declared path of its file.
    #[error("cannot render the file {file}: {source}")]
    Template { file: String, source: TemplateError },
    #[error("cannot use the secret {0} in a template: it is not UTF-8 text; put it in a file of its own")]
    NotUtf8(SecretName),
    #[error("cannot render the replica's files; see the agent's log")]
    Aborted,
    #[error(
        "the replica's files contain secrets, so they are kept in memory, and exceed {limit}, a sixteenth of its memory"
    )]
    TooLarge { limit: Bytes },
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// The files of the previous run cannot be deleted.
    #[error("cannot clear {}: {source}", directory.display())]
    Clear { directory: PathBuf, source: io::Error },
}
