use std::io;

use ipnet::Ipv4Net;

/// A failure to configure the datapath.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum DatapathError {
    #[error(
        "the cluster's range {range} overlaps this host's route to {route}; choose another with network(range = …)"
    )]
    Overlap { range: Ipv4Net, route: Ipv4Net },
    #[error("{program} is not installed (Debian: apt install {package})")]
    MissingTool { program: &'static str, package: &'static str },
    #[error("{program} failed: {message}")]
    Tool { program: &'static str, message: String },
    #[error("cannot {action}: {cause}")]
    Io { action: String, cause: io::Error },
}

/// Returns a function that says during which action an error occurred.
pub(crate) fn failed_to(action: impl Into<String>) -> impl FnOnce(io::Error) -> DatapathError {
    |cause| DatapathError::Io { action: action.into(), cause }
}
