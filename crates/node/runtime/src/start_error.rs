/// The reason why a replica could not be started, in words for people.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StartError {
    /// The text for the replica's status.
    pub message: String,
    /// True if another attempt may work, though the plan stays the same.
    pub retry: bool,
    /// The port that another process uses, if that is the reason.
    pub used_port: Option<u16>,
}

impl StartError {
    /// Another attempt may work.
    pub fn retryable(reason: impl ToString) -> Self {
        Self { message: reason.to_string(), retry: true, used_port: None }
    }

    /// No other attempt works as long as the plan stays the same.
    pub fn permanent(reason: impl ToString) -> Self {
        Self { message: reason.to_string(), retry: false, used_port: None }
    }
}
