use std::error::Error;
use std::path::PathBuf;
use std::{io, iter};

use icefield_worker::WorkerError;
use oci_client::errors::{DigestError, OciDistributionError, OciErrorCode};
use serde::{Deserialize, Serialize};

use crate::worker::{IDLE_TIMEOUT, MIN_BYTES_PER_SECOND};

/// A failed request to a registry. Foreign errors are kept as text, because they cross a process boundary.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum RegistryError {
    /// A mirror's URL cannot be parsed.
    #[error("invalid registry URL {0:?}: expected https://HOST or http://HOST")]
    InvalidUrl(String),
    /// The registry uses TLS, but the CA bundle is missing.
    #[error("CA bundle {0} not found: install ca-certificates, or set SSL_CERT_FILE")]
    MissingCaBundle(PathBuf),
    /// The repository, tag or digest does not exist.
    #[error("not found in the registry")]
    NotFound,
    /// Authentication or authorization failed. Many registries respond like this for a missing repository, too.
    #[error("access denied, or the repository does not exist")]
    Denied,
    /// The registry responded with another HTTP error status.
    #[error("the registry returned HTTP {0}")]
    Status(u16),
    /// The connection was idle for too long.
    #[error("the registry timed out after {}s", IDLE_TIMEOUT.as_secs())]
    TimedOut,
    /// The average transfer rate is too low.
    #[error("the download is slower than {} KiB/s", MIN_BYTES_PER_SECOND >> 10)]
    TooSlow,
    /// A manifest or blob is larger than this many bytes.
    #[error("the response exceeds the size limit of {0} bytes")]
    TooLarge(u64),
    /// A response exhausted the worker's memory.
    #[error("the response exceeds the memory limit of the registry client")]
    OutOfMemory,
    /// The content does not have the requested digest.
    #[error("digest mismatch: expected {expected}, got {actual}")]
    DigestMismatch {
        /// The requested digest.
        expected: String,
        /// The digest of the content.
        actual: String,
    },
    /// DNS, TCP, TLS or HTTP failed.
    #[error("the connection to the registry failed: {0}")]
    Connection(String),
    /// The registry sent something else that is unusable. The text is untrusted, and therefore escaped.
    #[error("unexpected response from the registry: {0:?}")]
    Protocol(String),
    /// A local operation failed, such as writing a blob.
    #[error("{0}")]
    Io(String),
    /// The worker process did not respond.
    #[error("the registry client failed: {0}")]
    #[serde(skip)]
    Worker(WorkerError),
}

impl From<WorkerError> for RegistryError {
    fn from(failure: WorkerError) -> Self {
        match failure {
            WorkerError::OutOfMemory => Self::OutOfMemory,
            WorkerError::TimedOut => Self::TooSlow,
            other => Self::Worker(other),
        }
    }
}

impl From<OciDistributionError> for RegistryError {
    fn from(error: OciDistributionError) -> Self {
        use OciDistributionError as Oci;
        match error {
            Oci::AuthenticationFailure(_)
            | Oci::UnauthorizedError { .. }
            | Oci::ServerError { code: 401 | 403, .. } => Self::Denied,
            Oci::ServerError { code: 404, .. } => Self::NotFound,
            Oci::ServerError { code, .. } => Self::Status(code),
            Oci::RegistryError { envelope, .. } => match envelope.errors.first().map(|error| &error.code) {
                Some(OciErrorCode::Unauthorized | OciErrorCode::Denied) => Self::Denied,
                Some(
                    OciErrorCode::BlobUnknown
                    | OciErrorCode::ManifestUnknown
                    | OciErrorCode::NameUnknown
                    | OciErrorCode::NotFound,
                ) => Self::NotFound,
                _ => Self::protocol(&envelope),
            },
            Oci::DigestError(DigestError::VerificationError { expected, actual }) => {
                Self::DigestMismatch { expected, actual }
            }
            Oci::RequestError(error) if error.is_timeout() => Self::TimedOut,
            Oci::RequestError(error) => {
                let causes = iter::successors(Some(&error as &dyn Error), |&error| error.source());
                Self::Connection(causes.last().unwrap_or(&error).to_string())
            }
            other => Self::protocol(&other),
        }
    }
}

impl From<io::Error> for RegistryError {
    fn from(error: io::Error) -> Self {
        // A blob stream wraps its errors in `io::Error`.
        let inner = error.downcast::<reqwest::Error>().map(OciDistributionError::from);
        match inner.or_else(|error| error.downcast::<DigestError>().map(OciDistributionError::from)) {
            Ok(inner) => inner.into(),
            Err(error) => Self::Io(error.to_string()),
        }
    }
}

impl RegistryError {
    pub(crate) fn protocol(detail: &dyn std::fmt::Display) -> Self {
        Self::Protocol(detail.to_string().chars().take(500).collect())
    }
}
