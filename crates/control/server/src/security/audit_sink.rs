use std::fmt;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_client::Http;
use syslog::{Facility, Formatter3164, LogFormat, Logger, LoggerBackend};

/// A destination to which a server sends the audit log, besides its own file.
#[derive(Clone)]
pub enum AuditSink {
    /// The syslog of this machine, by its socket; `None` stands for the usual one, such as `/dev/log`. Entries are
    /// notices of the facility `authpriv`, each a JSON object.
    Syslog(Option<PathBuf>),
    /// A URL that entries are posted to, one JSON object a line. They count as delivered when it responds with a success status.
    Http {
        /// The URL. It may contain a name and a password, so it is never shown.
        url: String,
        /// The HTTP client to use.
        http: Http,
    },
}

/// An error from exporting a batch of audit entries to a sink.
#[derive(Debug, thiserror::Error)]
pub(super) enum AuditExportError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Syslog(#[from] syslog::Error),
    #[error("unexpected HTTP status {0}")]
    Status(reqwest::StatusCode),
    #[error("{}", with_cause(.0))]
    Request(reqwest::Error),
}

/// Formats a request error with its cause, which reqwest's own message omits.
fn with_cause(error: &reqwest::Error) -> String {
    match std::error::Error::source(error) {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

impl AuditSink {
    /// The timeout for sending a batch.
    const SEND_TIMEOUT: Duration = Duration::from_secs(30);

    /// Sends newline-delimited entries.
    ///
    /// # Errors
    /// Sending failed. Some of the entries may have arrived, and all must be sent again.
    pub(super) async fn send(&self, lines: String) -> Result<(), AuditExportError> {
        match self {
            Self::Syslog(socket) => {
                let socket = socket.clone();
                let sent = tokio::task::spawn_blocking(move || to_syslog(socket.as_deref(), &lines));
                Ok(sent.await??)
            }
            Self::Http { url, http } => {
                let request = http.client().post(url).header("content-type", "application/x-ndjson").body(lines);
                let response =
                    request.timeout(Self::SEND_TIMEOUT).send().await.and_then(reqwest::Response::error_for_status);
                match response.map_err(|error| error.without_url()) {
                    Ok(response) if response.status().is_success() => Ok(()),
                    Ok(response) => Err(AuditExportError::Status(response.status())),
                    Err(error) => Err(AuditExportError::Request(error)),
                }
            }
        }
    }
}

fn to_syslog(socket: Option<&Path>, lines: &str) -> syslog::Result<()> {
    /// The timeout for a syslog daemon that does not read.
    const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
    let formatter = Formatter3164 {
        facility: Facility::LOG_AUTHPRIV,
        hostname: None,
        process: "icefield-audit".into(),
        pid: std::process::id(),
    };
    let mut logger: Logger<LoggerBackend, Formatter3164> = match socket {
        Some(socket) => syslog::unix_custom(formatter, socket)?,
        None => syslog::unix(formatter)?,
    };
    match &mut logger.backend {
        LoggerBackend::Unix(socket) => socket.set_write_timeout(Some(WRITE_TIMEOUT))?,
        LoggerBackend::UnixStream(stream) => stream.get_ref().set_write_timeout(Some(WRITE_TIMEOUT))?,
        _ => {}
    }
    for line in lines.lines() {
        logger.formatter.notice(&mut logger.backend, line)?;
    }
    logger.backend.flush().map_err(syslog::Error::from)
}

/// Shows the destination without the path, name and password of a URL.
impl fmt::Display for AuditSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syslog(None) => f.write_str("syslog"),
            Self::Syslog(Some(socket)) => write!(f, "syslog:{}", socket.display()),
            Self::Http { url, .. } => match reqwest::Url::parse(url) {
                Ok(url) => f.write_str(&url.origin().ascii_serialization()),
                Err(_) => f.write_str("a URL"),
            },
        }
    }
}

impl fmt::Debug for AuditSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
