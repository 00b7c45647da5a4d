//! Templates of configuration files, in the Jinja language.
//!
//! Templates can use the following data. A `-` in a name is written as `_`:
//!
//! | name | meaning |
//! |---|---|
//! | `cluster`, `service`, `node`, `address`, `index` | properties of the replica |
//! | `ports.http` | the replica's port "http" |
//! | `endpoint.http` | the replica's address with its port "http": `10.0.0.1:8080`, `[fd00::1]:8080` |
//! | `volumes.data` | the path of the replica's volume "data" |
//! | `env.NAME` | the replica's environment variable, unless it is a secret |
//! | `secrets.db_password` | the secret "db-password" |
//! | `endpoints.api.http` | the endpoints of port "http" of each healthy replica of the service "api" |
//! | `endpoints.bank.api.http` | the same of the service "api" of the namespace "bank" |
//!
//! An endpoint of another service is written like `endpoint.http`, and has the fields `address`, `port`, `node` and `index`.
//!
//! [`references`] finds the data that a template needs before it is rendered.
//!
//! Rendering has no side effects. Its steps and its output are limited, but its memory is not, because a single step
//! can double a text. So servers and agents render templates in a process with limits; see `icefield-worker`.

mod nesting;
mod reference;
mod values;

use std::collections::BTreeMap;
use std::io::{self, Write};

use minijinja::{Environment, UndefinedBehavior};
use serde::{Deserialize, Serialize};

pub use self::reference::{Reference, references};
use self::values::values;
use crate::{Name, ReplicaContext, ReplicaIndex, ServiceRef, Unit};

/// A mistake in a template. It never contains data that the template was rendered with.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{}{message}", line.map_or(String::new(), |line| format!("line {line}: ")))]
pub struct TemplateError {
    /// The description of the mistake.
    pub message: String,
    /// Advice on how to fix it, if there is any.
    pub help: Option<String>,
    /// The line of the template, counted from 1.
    pub line: Option<usize>,
}

/// The data that a template is rendered with.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TemplateData {
    /// The texts by name: `cluster`, `service`, …
    pub texts: BTreeMap<String, String>,
    /// The replica's index.
    pub index: ReplicaIndex,
    /// The replica's ports.
    pub ports: BTreeMap<Name, u16>,
    /// The paths of the replica's volumes.
    pub volumes: BTreeMap<Name, String>,
    /// The replica's environment variables, without secrets.
    pub env: BTreeMap<String, String>,
    /// The values of secrets.
    pub secrets: BTreeMap<Name, String>,
    /// The replicas of other services.
    pub endpoints: BTreeMap<ServiceRef, Vec<Peer>>,
}

impl TemplateData {
    /// Returns the template data of a replica, without secrets and endpoints.
    pub fn of(unit: &Unit, context: &ReplicaContext<'_>, variables: &BTreeMap<String, String>) -> Self {
        let texts = [
            ("address", context.address.to_owned()),
            ("cluster", context.cluster.to_string()),
            ("node", context.node.to_string()),
            ("service", context.service.name().to_owned()),
        ];
        let own = |name: &String| Some((name.clone(), variables.get(name)?.clone()));
        Self {
            texts: texts.into_iter().map(|(name, text)| (name.to_owned(), text)).collect(),
            index: context.index,
            ports: context.ports.clone(),
            volumes: context.volumes.clone(),
            env: unit.env.keys().chain(&unit.discovery_variable_names()).filter_map(own).collect(),
            ..Self::default()
        }
    }
}

/// A replica of another service, and its address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The replica's index.
    pub index: ReplicaIndex,
    /// The node that it runs on.
    pub node: Name,
    /// The node's address.
    pub address: String,
    /// The replica's ports.
    pub ports: BTreeMap<Name, u16>,
}

/// The texts that every replica has.
pub const TEXTS: [&str; 4] = ["address", "cluster", "node", "service"];

/// The largest output of a template, in bytes.
pub const MAX_OUTPUT: usize = 1 << 20;

/// The largest number of steps that rendering may take.
const MAX_STEPS: u64 = 1_000_000;

/// Renders `template` with `data`.
///
/// # Errors
/// Fails if the template is malformed, uses something that `data` lacks, or exceeds the limits on steps and output. The
/// error does not reveal any of the data.
pub fn render(template: &str, data: &TemplateData) -> Result<String, TemplateError> {
    render_template(template, data).map_err(|error| convert_error(&error, false))
}

/// Renders `template` with made-up data, to find mistakes.
///
/// # Errors
/// Fails for the same reasons as [`render`], but the error contains details.
pub fn try_out(template: &str, data: &TemplateData) -> Result<String, TemplateError> {
    render_template(template, data).map_err(|error| convert_error(&error, true))
}

const NAME: &str = "template";

/// Advice for files whose own language has the same braces.
const RAW_ADVICE: &str =
    "if these braces belong to the file itself, put them between {% raw %} and {% endraw %}, or leave out template()";

fn environment() -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_keep_trailing_newline(true);
    environment.set_fuel(Some(MAX_STEPS));
    // The `debug` function would print every secret.
    environment.remove_global("debug");
    environment
}

fn render_template(template: &str, data: &TemplateData) -> Result<String, minijinja::Error> {
    let environment = environment();
    let parsed = environment.template_from_named_str(NAME, template)?;
    let mut out = BoundedBuffer(Vec::new());
    parsed.render_captured_to(values(data), &mut out)?;
    let text = String::from_utf8(out.0);
    text.map_err(|_| minijinja::Error::new(minijinja::ErrorKind::WriteFailure, "it gives no text"))
}

/// A buffer that holds at most [`MAX_OUTPUT`] bytes.
struct BoundedBuffer(Vec<u8>);

impl Write for BoundedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > MAX_OUTPUT {
            return Err(io::Error::other("too large"));
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Converts an error of the template library. Its details may quote the template's data, so they are only included if `in_full`.
fn convert_error(error: &minijinja::Error, in_full: bool) -> TemplateError {
    use minijinja::ErrorKind;
    let message = match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, _) => format!("the template takes more than {MAX_STEPS} steps"),
        (ErrorKind::WriteFailure, _) => format!("the template gives more than {MAX_OUTPUT} bytes"),
        (ErrorKind::UndefinedError, _) => "it uses a value that does not exist".into(),
        (kind, Some(detail)) if in_full => format!("{kind}: {detail}"),
        (kind, _) => kind.to_string(),
    };
    let help = (error.kind() == ErrorKind::SyntaxError).then(|| RAW_ADVICE.to_owned());
    TemplateError { message, help, line: error.line() }
}

#[cfg(test)]
mod tests;
