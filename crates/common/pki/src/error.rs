use icefield_spec::Timestamp;

/// The reason why a key, a certificate or a bundle cannot be created or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PkiError {
    /// The system's source of random numbers failed.
    #[error("the system gives no random numbers, and no secret is made without them")]
    NoRandomness,
    /// A text is not in the expected form.
    #[error("{what} cannot be read: {reason}")]
    Unreadable {
        /// The name of what it should be.
        what: &'static str,
        /// The problem of the text.
        reason: String,
    },
    /// A private key and a certificate do not belong together.
    #[error("the private key is not the one that the certificate was issued for")]
    ForeignKey,
    /// A signing request is not acceptable.
    #[error("the signing request is refused: {0}")]
    RejectedRequest(&'static str),
    /// The CA has expired, or the clock is wrong.
    #[error("the certificate authority is not valid at this time; check the clock, or rotate the authority")]
    CaExpired,
    /// A time is outside the range of a certificate's times.
    #[error("{} ms since 1970 is outside the range of a certificate's times; check the clock", .0.millis())]
    InvalidTime(Timestamp),
    /// The last CA of a bundle cannot be removed.
    #[error("a bundle without an authority would trust nobody")]
    EmptyBundle,
    /// A certificate or request could not be written.
    #[error("cannot write {what}: {reason}")]
    Unwritable {
        /// The name of what should have been written.
        what: &'static str,
        /// The cause.
        reason: String,
    },
}

impl PkiError {
    pub(crate) fn unreadable(what: &'static str, reason: impl ToString) -> Self {
        Self::Unreadable { what, reason: reason.to_string() }
    }

    pub(crate) fn unwritable(what: &'static str, reason: impl ToString) -> Self {
        Self::Unwritable { what, reason: reason.to_string() }
    }
}
