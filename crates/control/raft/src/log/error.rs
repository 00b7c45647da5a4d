use std::io;

/// The reason why the log could not be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    /// The disk reported an error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A log file is corrupt.
    #[error("{file} is damaged: {reason}")]
    Damaged {
        /// The file's name.
        file: String,
        /// The kind of corruption.
        reason: Corruption,
    },
    /// An entry is too long for the log.
    #[error("an entry is longer than 4 GiB")]
    TooLarge,
}

/// The kind of corruption found in a log file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Corruption {
    #[error("the file is empty")]
    EmptyFile,
    #[error("not a Raft log file")]
    NotALog,
    #[error("the file is missing")]
    MissingFile,
    #[error("the previous file {0} is missing")]
    MissingPreviousFile(String),
    #[error("write {missing} is damaged or missing, but write {found} exists")]
    MissingWrite { missing: u64, found: u64 },
    #[error("the log ends at write {last}, but write {marked} was acknowledged")]
    LostWrites { last: u64, marked: u64 },
    #[error("log entries out of order: entry {index} follows entry {previous}")]
    EntryOutOfOrder { index: u64, previous: u64 },
    #[error("the offset of entry {0} is out of range")]
    OffsetOverflow(u64),
    #[error("the first entry is {first}, but only entries before {expected} were purged")]
    MissingEntries { first: u64, expected: u64 },
    #[error("an entry does not match its hash")]
    HashMismatch,
    #[error("truncated record")]
    TruncatedRecord,
    #[error("unknown record kind {0}")]
    UnknownRecordKind(u8),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

impl LogError {
    /// Returns true if the disk has no space left. Then the write may be retried.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, Self::Io(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }
}
