/// A user-facing error from starting a replica.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StartError {
    /// The text for the replica's status.
    pub message: String,
    /// True if a retry may succeed with the same node config.
    pub retry: bool,
    /// The port that another process uses, if that is the reason.
    pub used_port: Option<u16>,
    /// True if the program is missing, or is not executable.
    pub is_unexecutable: bool,
}

impl StartError {
    /// Creates an error after which a retry may succeed.
    pub fn retryable(reason: impl ToString) -> Self {
        Self { message: reason.to_string(), retry: true, used_port: None, is_unexecutable: false }
    }

    /// Creates the error for a program that is missing, or is not executable.
    pub fn unexecutable(reason: impl ToString) -> Self {
        Self { is_unexecutable: true, ..Self::retryable(reason) }
    }

    /// Creates an error that persists until the node config changes.
    pub fn permanent(reason: impl ToString) -> Self {
        Self { message: reason.to_string(), retry: false, used_port: None, is_unexecutable: false }
    }
}
