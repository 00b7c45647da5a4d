use std::error::Error;
use std::fmt;

/// An error for a problem or a layout that is not valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidProblem {
    reason: String,
}

impl InvalidProblem {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into() }
    }
}

impl fmt::Display for InvalidProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl Error for InvalidProblem {}
