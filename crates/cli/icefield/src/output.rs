//! Command output, sanitized against terminal escape injection; see the `paint` module.

use std::io::{IsTerminal as _, Write};
use std::sync::OnceLock;

use icefield_command::paint::{escaped_json, safe_for_terminal, safe_program_line, style};
use icefield_command::{CommandError, MessageKind, Reporter};
use serde::Serialize;

/// The option with which the command line names its cluster, such as `--context staging`.
static TARGET_OPTION: OnceLock<String> = OnceLock::new();

/// Makes all later hints repeat this option. Otherwise a pasted hint would go to another cluster than the command that printed it.
pub(crate) fn repeat_in_hints(option: String) {
    TARGET_OPTION.get_or_init(|| option);
}

/// Adds that option to the commands that `text` has in backticks, unless they talk to no cluster, or to a new one.
pub(crate) fn with_target(text: &str) -> String {
    const PROGRAM: &str = "`icefield ";
    const EXEMPT: [&str; 9] = ["--", "agent", "context", "dev", "docs", "init", "install", "login", "server"];
    let Some(option) = TARGET_OPTION.get() else { return text.to_owned() };
    let mut parts = text.split(PROGRAM);
    let mut whole = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_exempt = EXEMPT.iter().any(|word| part.starts_with(word));
        whole += &if is_exempt { format!("{PROGRAM}{part}") } else { format!("{PROGRAM}{option} {part}") };
    }
    whole
}

/// Writes human-readable text to stdout.
pub fn print(text: &str) -> Result<(), CommandError> {
    write(safe_for_terminal(&with_target(text)).as_bytes())
}

/// Writes `text` and a newline to stdout.
pub fn line(text: &str) -> Result<(), CommandError> {
    print(&format!("{text}\n"))
}

/// Writes `value` to stdout as indented JSON.
pub fn json(value: &impl Serialize) -> Result<(), CommandError> {
    json_text(&serde_json::to_string_pretty(value).map_err(serialization_error)?)
}

/// Writes `value` to stdout as JSON in one line.
pub(crate) fn json_line(value: &impl Serialize) -> Result<(), CommandError> {
    json_text(&serde_json::to_string(value).map_err(serialization_error)?)
}

/// Writes JSON text to stdout.
pub(crate) fn json_text(text: &str) -> Result<(), CommandError> {
    write(format!("{}\n", escaped_json(text)).as_bytes())
}

/// Writes a file or a script to stdout: unchanged to a file or a pipe, as human-readable text to a terminal.
pub fn content(text: &str) -> Result<(), CommandError> {
    if std::io::stdout().is_terminal() { print(text) } else { write(text.as_bytes()) }
}

/// Writes a line of a program's output to stdout, after `head`. A file or a pipe gets the line unchanged; on a terminal, all control
/// characters but colours are made visible.
pub(crate) fn program_line(head: &str, line: &[u8]) -> Result<(), CommandError> {
    let head = safe_for_terminal(head);
    if std::io::stdout().is_terminal() {
        return write(format!("{head}{}\n", safe_program_line(&String::from_utf8_lossy(line))).as_bytes());
    }
    write(&[head.as_bytes(), line, b"\n"].concat())
}

/// Writes human-readable text to stderr, and ignores errors: nobody may be reading it.
pub fn print_to_stderr(text: &str) {
    let _ = std::io::stderr().lock().write_all(safe_for_terminal(&with_target(text)).as_bytes());
}

/// Writes an error to stderr.
pub(crate) fn report(error: &CommandError) {
    if crate::daemon::logs_json() {
        tracing::error!("{}", safe_for_terminal(error.text().trim_end()));
    } else {
        print_to_stderr(&error.text());
    }
}

/// Prints the progress of library code: errors to stderr, everything else to stdout.
pub(crate) struct Terminal;

impl Reporter for Terminal {
    fn report(&self, kind: MessageKind, message: &str) {
        let _ = match kind {
            MessageKind::Info => line(message),
            MessageKind::Progress => line(&format!("{} {message}", style("…").yellow())),
            MessageKind::Success => line(&format!("{} {message}", style("✓").green())),
            MessageKind::Warning => line(&format!("{} {message}", style("!").yellow())),
            MessageKind::RolledBack => line(&format!("{} {message}", style("←").yellow())),
            MessageKind::Error => return print_to_stderr(&format!("{message}\n")),
        };
    }
}

fn write(bytes: &[u8]) -> Result<(), CommandError> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()?;
    Ok(())
}

fn serialization_error(error: serde_json::Error) -> CommandError {
    CommandError::caused_by("cannot serialize the response as JSON", &error)
}
