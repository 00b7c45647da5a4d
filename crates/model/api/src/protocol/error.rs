use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The body of every error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorBody {
    /// The kind of the error.
    pub code: ErrorCode,
    /// A message that says what happened and what to do next.
    pub message: String,
    /// Details, a line each: the problems of a spec, the reasons of unplaced replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
}

/// The kind of an error, with its HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ErrorCode {
    /// The request is malformed: 400.
    Invalid,
    /// The spec has problems: 422.
    InvalidSpec,
    /// The spec names secrets that do not exist: 422.
    UnknownSecret,
    /// Some replicas would fit on no node: 422.
    Unplaced,
    /// The request has no valid certificate or token: 401.
    Unauthenticated,
    /// The client may not do this: 403.
    Forbidden,
    /// The path or the object does not exist: 404.
    NotFound,
    /// The path exists, but does not support the method: 405.
    MethodNotAllowed,
    /// The body is too large: 413.
    TooLarge,
    /// The cluster's state does not allow the request: 409.
    Conflict,
    /// The plan is out of date, so the apply would make different changes: 409.
    PlanOutdated,
    /// The request is well-formed but not supported here: 422.
    Unsupported,
    /// The idempotency key was used for another request: 422.
    KeyReused,
    /// The server is overloaded and has not begun the request. Try again after the time in `Retry-After`: 429.
    Overloaded,
    /// There is no leader, or it timed out. Retry: 503.
    Unavailable,
    /// The disk is nearly full, so nothing can be changed: 507.
    ReadOnly,
    /// An internal error of the server: 500.
    Internal,
}

impl ErrorBody {
    /// Creates an error without details.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), details: Vec::new() }
    }
}

impl ErrorCode {
    /// Returns the HTTP status of the error.
    pub const fn status(self) -> u16 {
        match self {
            Self::Invalid => 400,
            Self::InvalidSpec | Self::UnknownSecret | Self::Unplaced | Self::Unsupported | Self::KeyReused => 422,
            Self::Unauthenticated => 401,
            Self::Forbidden => 403,
            Self::NotFound => 404,
            Self::MethodNotAllowed => 405,
            Self::TooLarge => 413,
            Self::Conflict | Self::PlanOutdated => 409,
            Self::Overloaded => 429,
            Self::Unavailable => 503,
            Self::ReadOnly => 507,
            Self::Internal => 500,
        }
    }
}

impl fmt::Display for ErrorBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.details.iter().try_for_each(|detail| write!(f, "\n  {detail}"))
    }
}
