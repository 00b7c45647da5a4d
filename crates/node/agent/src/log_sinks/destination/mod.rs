//! The protocols of log sinks.

mod command;
mod http;
mod loki;
mod network;
mod otlp;
mod syslog;

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use icefield_api::SecretValue;
use icefield_spec::{LogSink, Name, SecretName, SinkTarget};

use self::command::CommandSink;
use self::http::{Format, HttpSink};
use self::network::Network;
use self::syslog::SyslogSink;
use super::line::LogLine;

/// The node settings that log sinks need.
#[derive(Debug)]
pub(crate) struct NodeContext {
    pub(crate) node: Name,
    /// The node's CA bundle, in PEM format.
    pub(crate) authorities: PathBuf,
    /// The environment of command sinks.
    pub(crate) environment: BTreeMap<String, String>,
    /// The UID and GID that commands run as; `None` for the agent's user.
    pub(crate) user: Option<u32>,
    /// The command that starts a shim.
    pub(crate) shim: Vec<OsString>,
}

/// The destination of a log sink.
#[derive(Debug)]
pub(super) enum Destination {
    Http(HttpSink),
    Syslog(SyslogSink),
    Command(CommandSink),
}

/// A retryable failure to send lines.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) reason: String,
    /// The retry delay that the destination has requested.
    pub(super) delay: Option<Duration>,
}

/// An error while sending a batch.
#[derive(Debug)]
enum SendError {
    /// A transient failure: retry the batch later.
    Failed(Failure),
    /// The batch was permanently rejected, for this reason.
    Rejected(String),
}

/// Lines that a log sink has permanently rejected.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Rejections {
    pub(super) lines: u64,
    pub(super) reason: Option<String>,
}

impl Failure {
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), delay: None }
    }
}

impl From<Failure> for SendError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl Destination {
    /// The maximum line length for HTTP sinks, in bytes. Loki accepts up to 256 KiB by default.
    const MAX_LINE_LENGTH: usize = 64 << 10;

    pub(super) fn new(
        sink: &LogSink,
        secrets: &BTreeMap<SecretName, SecretValue>,
        user: Option<u32>,
        context: &NodeContext,
    ) -> Result<Self, Failure> {
        let node = context.node.clone();
        let network = if sink.namespace.is_some() && context.user.is_some() {
            let user = user.ok_or_else(|| Failure::new("cannot allocate a user ID for the namespace"))?;
            Network::for_tenant(user).map_err(|error| Failure::new(format!("cannot drop privileges: {error}")))?
        } else {
            Network::Agent
        };
        Ok(match &sink.to {
            SinkTarget::Loki { endpoint, labels } => {
                let format = Format::Loki { labels: labels.clone() };
                Self::Http(HttpSink::new(endpoint, secrets, format, context, network)?)
            }
            SinkTarget::Otlp { endpoint } => {
                Self::Http(HttpSink::new(endpoint, secrets, Format::Otlp, context, network)?)
            }
            SinkTarget::Syslog { address, protocol } => Self::Syslog(SyslogSink {
                address: address.clone(),
                protocol: *protocol,
                network,
                node,
                authorities: context.authorities.clone(),
            }),
            SinkTarget::Command { command } => Self::Command(CommandSink {
                command: command.clone(),
                node,
                environment: context.environment.clone(),
                user: context.user,
                shim: context.shim.clone(),
            }),
        })
    }

    /// Returns the size in bytes above which a line must be split.
    pub(super) const fn max_line_length(&self) -> usize {
        match self {
            Self::Http(_) | Self::Command(_) => Self::MAX_LINE_LENGTH,
            Self::Syslog(_) => SyslogSink::MAX_LINE_LENGTH,
        }
    }

    /// Returns the flush interval.
    pub(super) const fn delay(&self) -> Duration {
        match self {
            Self::Http(_) => Duration::ZERO,
            // Each attempt is a connection or a process of its own.
            Self::Syslog(_) | Self::Command(_) => Duration::from_secs(5),
        }
    }

    async fn send(&mut self, lines: &[LogLine]) -> Result<Rejections, SendError> {
        match self {
            Self::Http(http) => http.send(lines).await,
            Self::Syslog(syslog) => Ok(syslog.send(lines).await.map(|()| Rejections::default())?),
            Self::Command(command) => Ok(command.send(lines).await.map(|()| Rejections::default())?),
        }
    }
}

/// Sends lines. If the batch is rejected, bisects it to find and drop the offending lines.
///
/// # Errors
/// Delivery failed. The whole batch must be retried, which may duplicate lines.
pub(super) async fn deliver(destination: &mut Destination, lines: &[LogLine]) -> Result<Rejections, Failure> {
    /// The request and time limits for bisecting. After that, a rejected batch is dropped whole.
    const BISECT_LIMITS: (u32, Duration) = (64, Duration::from_secs(60));
    let begun = Instant::now();
    let mut rejections = Rejections::default();
    let mut parts = vec![lines];
    let mut attempts = 0;
    while let Some(part) = parts.pop() {
        attempts += 1;
        match destination.send(part).await {
            Ok(Rejections { lines, reason }) => {
                rejections.lines += lines;
                rejections.reason = reason.or(rejections.reason);
            }
            Err(SendError::Rejected(reason)) => {
                if part.len() > 1 && attempts < BISECT_LIMITS.0 && begun.elapsed() < BISECT_LIMITS.1 {
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                } else {
                    rejections.lines += part.len() as u64;
                    rejections.reason = Some(reason);
                }
            }
            Err(SendError::Failed(failure)) => return Err(failure),
        }
    }
    Ok(rejections)
}

/// Returns the root cause of an error, which is usually the most specific message.
fn root_cause(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
