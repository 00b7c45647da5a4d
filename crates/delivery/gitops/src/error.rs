use std::io;

use icefield_client::ClientError;
use icefield_command::CommandError;

/// An error during a push, fetch or build.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// The request or repository was rejected. The message says why, and what to do.
    #[error("{0}")]
    Rejected(String),
    /// A `git` command failed.
    #[error("git cannot {what}: {output}")]
    Git {
        /// The operation that failed.
        what: &'static str,
        /// The tail of its stderr.
        output: String,
    },
    /// A build was killed for exceeding a limit.
    #[error("build killed: {0}")]
    Limit(String),
    /// The client disconnected, or the lease on the repository lock was lost.
    #[error("the operation was cancelled")]
    Cancelled,
    /// The sandbox cannot be set up on this machine.
    #[error("this server cannot start a sandbox: {0}")]
    NoSandbox(String),
    /// The cluster rejected a request or is unreachable.
    #[error(transparent)]
    Cluster(#[from] ClientError),
    /// A file or network I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl PushError {
    pub(crate) fn rejected(reason: impl Into<String>) -> Self {
        Self::Rejected(reason.into())
    }
}

impl From<PushError> for CommandError {
    fn from(error: PushError) -> Self {
        match error {
            PushError::Cluster(error) => error.into(),
            other => Self::from_lines(&other),
        }
    }
}
