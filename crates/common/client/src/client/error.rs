use icefield_api::{ErrorBody, ErrorCode};

/// An error from an API request.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No server could be reached.
    #[error("cannot reach any server of the cluster ({})", servers.join(", "))]
    Unreachable {
        /// The servers that were tried.
        servers: Vec<String>,
        /// The error of the last server.
        #[source]
        source: reqwest::Error,
    },
    /// A server rejected the request.
    #[error("{0}")]
    Rejected(ErrorBody),
    /// The request cannot be written as JSON.
    #[error("cannot serialize the request as JSON: {0}")]
    Serialize(String),
    /// A server's response does not follow the API.
    #[error("invalid API response from {server}: {reason}")]
    InvalidResponse {
        /// The server that sent the invalid response.
        server: String,
        /// A description of the protocol violation.
        reason: String,
    },
}

/// Returns true if a request failed because nothing listens at the server's address, or there is no route to it.
pub(super) fn is_absent(error: &reqwest::Error) -> bool {
    use std::io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable};
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let mut kinds = causes.filter_map(|cause| Some(cause.downcast_ref::<std::io::Error>()?.kind()));
    kinds.any(|kind| matches!(kind, ConnectionRefused | HostUnreachable | NetworkUnreachable))
}

impl ClientError {
    /// Returns true if the servers may be overloaded.
    pub fn is_busy(&self) -> bool {
        match self {
            Self::Unreachable { source, .. } => !is_absent(source),
            Self::Rejected(body) => body.code == ErrorCode::Overloaded,
            Self::Serialize(_) | Self::InvalidResponse { .. } => false,
        }
    }

    /// Returns true if the same request may succeed in a moment, because a server is restarting or a leader is being elected.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Rejected(body) => matches!(body.code, ErrorCode::Unavailable | ErrorCode::Overloaded),
            Self::Serialize(_) | Self::InvalidResponse { .. } => false,
        }
    }
}
