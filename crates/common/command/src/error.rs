use std::error::Error;
use std::fmt::Write as _;

use icefield_api::ErrorCode;
use icefield_client::ClientError;

use crate::paint::style;

/// The error of a command: what happened, its causes, and what to do next. All other errors are converted to it.
#[derive(Debug)]
pub struct CommandError {
    /// The message; empty if the error has been shown already.
    message: String,
    /// The causes, a line each.
    causes: Vec<String>,
    /// The hints on what to do next, a line each.
    hints: Vec<String>,
    /// The exit code.
    code: u8,
}

impl CommandError {
    /// Creates an error with a message and exit code 1.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), causes: Vec::new(), hints: Vec::new(), code: 1 }
    }

    /// Creates an error that prints nothing, for failures that were already reported.
    pub fn silent() -> Self {
        Self::new("")
    }

    /// Creates an error from a text whose first line is the message, and whose other lines are causes.
    pub fn from_lines(text: &impl ToString) -> Self {
        let text = text.to_string();
        let (message, causes) = text.split_once('\n').unwrap_or((&text, ""));
        causes.lines().fold(Self::new(message), Self::cause)
    }

    /// Creates an error with a message and the source chain of `cause`.
    pub fn caused_by(message: impl Into<String>, cause: &dyn Error) -> Self {
        let mut error = Self::new(message);
        let mut next = Some(cause);
        while let Some(cause) = next {
            let text = cause.to_string();
            // Libraries differ in whether an error repeats its source.
            if !error.causes.last().is_some_and(|last| last.contains(&text)) {
                error.causes.push(text);
            }
            next = cause.source();
        }
        error
    }

    /// Adds a cause.
    pub fn cause(mut self, cause: impl Into<String>) -> Self {
        self.causes.push(cause.into());
        self
    }

    /// Adds a hint on what to do next.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        let hint = hint.into();
        if !self.hints.contains(&hint) {
            self.hints.push(hint);
        }
        self
    }

    /// Sets an exit code other than 1.
    pub fn code(mut self, code: u8) -> Self {
        self.code = code;
        self
    }

    /// Returns the lines of the message and of its causes.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.message).chain(&self.causes).flat_map(|text| text.lines())
    }

    /// Returns the exit code.
    pub const fn exit_code(&self) -> u8 {
        self.code
    }

    /// Formats the error for display; empty if it was already reported.
    pub fn text(&self) -> String {
        if self.message.is_empty() {
            return String::new();
        }
        let mut text = format!("{} {}\n", style("error:").for_stderr().red().bold(), self.message);
        for cause in &self.causes {
            for line in cause.lines() {
                let _ = writeln!(text, "  {line}");
            }
        }
        for hint in &self.hints {
            let _ = writeln!(text, "{} {hint}", style("hint:").for_stderr().cyan());
        }
        text
    }
}

impl From<ClientError> for CommandError {
    fn from(error: ClientError) -> Self {
        match &error {
            ClientError::Rejected(body) => {
                let mut refused = Self::new(body.message.clone());
                refused.causes.clone_from(&body.details);
                match body.code {
                    ErrorCode::Unplaced => refused.hint("use --allow-unplaced to continue without them"),
                    ErrorCode::Unauthenticated => refused
                        .hint("log in with `icefield login URL` or `icefield login --sso`, or set ICEFIELD_TOKEN"),
                    ErrorCode::Forbidden => {
                        refused.hint("ask a cluster admin to do it, or for a token with the required role")
                    }
                    ErrorCode::PlanOutdated => refused.hint(
                        "run `icefield plan` for a new plan, or `icefield cluster history` to see what was applied",
                    ),
                    ErrorCode::Unavailable => {
                        refused.hint("retry in a moment; with --stale, read-only commands work without a leader")
                    }
                    _ => refused,
                }
            }
            ClientError::Unreachable { source, .. } if icefield_pki::explain(source).is_some() => {
                Self::new(error.to_string()).cause(icefield_pki::explain(source).unwrap_or_default())
            }
            ClientError::Unreachable { source, servers } if servers.iter().any(|url| url.starts_with("https://")) => {
                Self::caused_by(error.to_string(), source)
                    .hint("check the network, and `systemctl status icefield-server` on those machines")
                    .hint("`icefield context list` shows your other clusters")
            }
            ClientError::Unreachable { source, .. } => Self::caused_by(error.to_string(), source)
                .hint("is the cluster running? Start one with `icefield dev`, or select another with --server"),
            ClientError::Serialize(_) => Self::new(error.to_string()),
            ClientError::InvalidResponse { reason, .. } if icefield_api::suggests_newer_release(reason) => {
                Self::new(error.to_string())
                    .hint("the cluster is newer than this icefield: upgrade it. A change may have been made anyway")
            }
            ClientError::InvalidResponse { .. } => {
                Self::new(error.to_string()).hint("is that the address of an Icefield server?")
            }
        }
    }
}

impl From<std::io::Error> for CommandError {
    fn from(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            // The reader of our output has closed the pipe, as `head` does. That is no error to report.
            return Self::silent();
        }
        Self::new(error.to_string())
    }
}
