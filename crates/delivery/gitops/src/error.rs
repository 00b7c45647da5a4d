use std::io;

use icefield_client::ClientError;

/// The reason why a push, a fetch or a build has failed.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// The request or the repository breaks a rule. The text says which, and what to do.
    #[error("{0}")]
    Refused(String),
    /// `git` has failed.
    #[error("git cannot {what}: {output}")]
    Git {
        /// The purpose of the call.
        what: &'static str,
        /// The last lines that it wrote.
        output: String,
    },
    /// A build has exceeded a limit, and was ended.
    #[error("build killed: {0}")]
    Limit(String),
    /// The client has gone, or the lease on the turn is lost.
    #[error("the operation was cancelled")]
    Cancelled,
    /// The sandbox cannot be set up on this machine.
    #[error("this server cannot start a sandbox: {0}")]
    NoSandbox(String),
    /// The cluster has refused, or does not answer.
    #[error(transparent)]
    Cluster(#[from] ClientError),
    /// A file or a connection cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl PushError {
    pub(crate) fn refused(reason: impl Into<String>) -> Self {
        Self::Refused(reason.into())
    }
}
