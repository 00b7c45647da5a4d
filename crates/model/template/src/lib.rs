//! The engine for templates of configuration files. [`icefield_spec::template`] describes their data.
//!
//! A template is a program. Its steps and its output are limited, but its memory and time are not: one step can scan a long string.
//! So servers and agents use this crate only through
//! [`icefield_worker::TemplateWorker`], in a process with limits. A test keeps it out of their dependency graphs.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod check;
mod nesting;
mod reference;
mod values;
mod worker;

use std::io::{self, Write};

use icefield_spec::template::{MAX_OUTPUT, TemplateData, TemplateError};
use minijinja::syntax::SyntaxConfig;
use minijinja::{Environment, UndefinedBehavior};

pub use self::check::check_templates;
pub use self::reference::references;
use self::values::values;
pub use self::worker::worker_main;

/// The maximum number of steps that rendering may take.
const MAX_STEPS: u64 = 1_000_000;

/// Renders `template` with `data`.
///
/// # Errors
/// Fails if the template is malformed, uses something that `data` lacks, or exceeds the limits on steps and output. The
/// error does not reveal any of the data.
pub fn render(template: &str, data: &TemplateData) -> Result<String, TemplateError> {
    render_template(template, data).map_err(|error| convert_error(&error, false))
}

const NAME: &str = "template";

/// Advice for files whose own language has the same braces.
const RAW_HINT: &str = "for literal braces, wrap them in {% raw %} and {% endraw %}, or remove template()";

fn environment() -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_syntax(
        SyntaxConfig::builder().keep_trailing_newline(true).build().expect("the delimiters are the default ones"),
    );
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
    text.map_err(|_| minijinja::Error::new(minijinja::ErrorKind::WriteFailure, "the output is not valid UTF-8"))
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
        (ErrorKind::WriteFailure, _) => format!("the template produces more than {MAX_OUTPUT} bytes"),
        (ErrorKind::UndefinedError, _) => "undefined value".into(),
        (kind, Some(detail)) if in_full => format!("{kind}: {detail}"),
        (kind, _) => kind.to_string(),
    };
    let help = (error.kind() == ErrorKind::SyntaxError).then(|| RAW_HINT.to_owned());
    TemplateError { message, help, line: error.line() }
}

#[cfg(test)]
mod tests;
