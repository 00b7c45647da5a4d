use icefield_spec::Timestamp;

/// The reason why a key, a certificate or a bundle cannot be created or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PkiError {
    /// The system RNG failed.
    #[error("cannot generate a secret: the system random number generator failed")]
    NoRandomness,
    /// The input is malformed.
    #[error("cannot parse {what}: {reason}")]
    Unreadable {
        /// The expected kind of object.
        what: &'static str,
        /// The parse error.
        reason: String,
    },
    /// The private key does not match the certificate.
    #[error("the private key does not match the certificate")]
    ForeignKey,
    /// A signing request is not acceptable.
    #[error("invalid certificate signing request: {0}")]
    RejectedRequest(&'static str),
    /// The CA has expired, or the clock is wrong.
    #[error("the CA certificate has expired or is not valid yet; check the clock, or rotate the CA")]
    CaExpired,
    /// A time is outside the range of a certificate's times.
    #[error("Unix time {} ms is out of range for a certificate; check the clock", .0.millis())]
    InvalidTime(Timestamp),
    /// The last CA of a bundle cannot be removed.
    #[error("a trust bundle must contain at least one CA")]
    EmptyBundle,
    /// A certificate or request could not be written.
    #[error("cannot write {what}: {reason}")]
    Unwritable {
        /// The kind of object being encoded.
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
