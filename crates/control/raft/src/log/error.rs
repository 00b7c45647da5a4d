use std::io;

/// The reason why the log could not be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    /// The disk reported an error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The data on the disk differs from what was written.
    #[error("{file} is damaged: {reason}")]
    Damaged {
        /// The file's name.
        file: String,
        /// The damage that was found.
        reason: String,
    },
    /// An entry is too long for the log.
    #[error("an entry is longer than 4 GiB")]
    TooLarge,
}

impl LogError {
    /// Returns true if the disk has no space left. Then the write may be tried again.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, Self::Io(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }
}
