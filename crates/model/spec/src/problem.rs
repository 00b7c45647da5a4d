use std::fmt;

use serde::{Deserialize, Serialize};

/// An error in a spec: its location, a description, and advice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The dotted path of the value at fault: `services.web.ports.http`. It is empty for the spec as a whole.
    pub path: String,
    /// The description of the error.
    pub message: String,
    /// A hint for fixing the error, if there is any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub help: Option<String>,
    /// The dotted path of another value that contributes to the error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other: Option<String>,
    /// The kind of the error, if it says which part of the value is at fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<ProblemCode>,
}

/// The kind of a [`Problem`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemCode {
    /// The key of an entry is at fault, not its value.
    InvalidKey,
    /// A text has a `$` that is no reference.
    MalformedReference,
    /// A text refers to a variable of this name, which does not exist.
    UnknownVariable(String),
    /// The service has no port of this name.
    UnknownPort(String),
}

impl Problem {
    /// Creates a problem without advice.
    pub fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), message: message.into(), help: None, other: None, code: None }
    }

    /// Returns the problem with advice on how to fix it.
    #[must_use]
    pub fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        f.write_str(&self.message)?;
        match &self.help {
            Some(help) => write!(f, " ({help})"),
            None => Ok(()),
        }
    }
}
