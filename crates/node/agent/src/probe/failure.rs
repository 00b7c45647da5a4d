use std::io;
use std::net::IpAddr;
use std::process::ExitStatus;
use std::time::Duration;

use icefield_runtime::driver::ExecutableNotFound;
use icefield_spec::{HttpCheck, InvalidReference, Millis, Name};

use super::target::Target;

/// The reason why a health check failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckFailure {
    #[error("timed out after {0}")]
    Timeout(Millis),
    #[error("the replica has no port {0}")]
    NoPort(Name),
    #[error("cannot connect to {target}: {source}")]
    Connect { target: Target, source: io::Error },
    #[error("cannot connect to {target}: the port is open only on {listener}, but the program must listen on 0.0.0.0")]
    LoopbackOnly { target: Target, listener: IpAddr },
    #[error("TLS: {0}")]
    Tls(String),
    /// The check cannot be sent as declared.
    #[error("invalid health check: {0}")]
    Invalid(String),
    #[error("{request}: {source}")]
    Disconnected { request: String, source: hyper::Error },
    #[error("{0}: the response is not HTTP")]
    NotHttp(String),
    #[error("{0}: more than {max} redirects", max = HttpCheck::MAX_REDIRECTS)]
    Redirects(String),
    /// `reason` is the start of the response's body, if that is text.
    #[error("{request} returned {status}{}{reason}", if reason.is_empty() { "" } else { ": " })]
    Status { request: String, status: u16, reason: String },
    #[error("{request} returned {status} without {text:?}")]
    Content { request: String, status: u16, text: String },
    #[error("gRPC: {0}")]
    Grpc(String),
    #[error("the command is empty")]
    NoCommand,
    #[error(transparent)]
    Variable(#[from] InvalidReference),
    #[error(transparent)]
    ExecutableNotFound(#[from] ExecutableNotFound),
    #[error("{program}: {source}")]
    Spawn { program: String, source: io::Error },
    #[error("{program} timed out after {} ms", limit.as_millis())]
    TimedOut { program: String, limit: Duration },
    /// The command failed. `output` is the last line of its stderr.
    #[error("{program} failed with {status}{}{output}", if output.is_empty() { "" } else { ": " })]
    Failed { program: String, status: ExitStatus, output: String },
}
