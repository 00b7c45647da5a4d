use std::io;
use std::path::PathBuf;

use icefield_spec::template::TemplateError;
use icefield_spec::{Bytes, Name};

/// An error of making or writing the files of a replica. It reveals nothing of their content.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    /// A template cannot be rendered. `file` is the declared path of its file.
    #[error("the file {file} cannot be made: {source}")]
    Template { file: String, source: TemplateError },
    #[error("the secret {0} is no text, so it can stand in no template; give it a file of its own")]
    NoText(Name),
    #[error("its files could not be made; the agent's log says more")]
    Aborted,
    #[error("its files are kept in memory because of their secrets, and exceed {limit}, a sixteenth of its memory")]
    TooLarge { limit: Bytes },
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// The files of the previous run cannot be deleted.
    #[error("cannot clear {}: {source}", directory.display())]
    Clear { directory: PathBuf, source: io::Error },
}
