use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Line;

/// Begins a session with a running replica. It is the first line of the request's body.
///
/// Everything after that line, and the whole response, is an HTTP/2 connection between the client and the node's agent. Servers only
/// pass it on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum SessionRequest {
    /// Runs a command in the replica's environment.
    Exec {
        /// The program and its arguments.
        command: Vec<String>,
        /// True if the client sends stdin. Without it, the command has none.
        #[serde(default)]
        input: bool,
        /// The client's terminal, if the command gets one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        terminal: Option<TerminalRequest>,
    },
    /// Runs a command with stdin in a new container, which is like the replica's own and shares its namespaces.
    Run {
        /// The arguments of the entry point.
        command: Vec<String>,
        /// The program to run instead of the entry point; empty for none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        entrypoint: Option<String>,
        /// Variables that add to those of the service, or replace them. They are not audited.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        env: BTreeMap<String, String>,
        /// The client's terminal, if the command gets one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        terminal: Option<TerminalRequest>,
    },
    /// Streams a file or directory to stdout as a tar archive. The path is relative to the replica's working directory.
    Pack {
        /// The path to copy out of the replica.
        path: String,
    },
    /// Extracts a tar archive from stdin.
    Unpack {
        /// The path of the copy, or of the directory that it goes into.
        path: String,
    },
    /// Forwards connections to a port that the replica has declared.
    Forward {
        /// The port's name or number.
        port: String,
    },
    /// Streams the replica's local volumes to stdout as a tar archive. The replica is down during the export.
    ExportVolumes {
        /// True to ignore the disruption budget.
        #[serde(default)]
        force: bool,
    },
    /// Replaces the replica's local volumes with a tar archive from stdin. The replica is briefly down.
    ImportVolumes {
        /// True to overwrite non-empty volumes, deleting their files.
        #[serde(default)]
        replace: bool,
        /// The key of the only volume to replace. The archive then has its content, instead of a directory for each volume.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        into: Option<icefield_spec::Name>,
        /// True to ignore the disruption budget.
        #[serde(default)]
        force: bool,
    },
}

/// A request to allocate a pseudo-terminal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TerminalRequest {
    /// The size of its window.
    #[serde(flatten)]
    pub size: WindowSize,
    /// Its type, for the variable `TERM`: `xterm-256color`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<String>,
}

/// A request for a shell in a replica, from a client that cannot stream a request's body, such as a browser.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TerminalOpening {
    /// A random number, under which the same user sends [`TerminalInput`].
    pub id: u64,
    /// The size of the window.
    pub size: WindowSize,
}

/// Input for the shell of a [`TerminalOpening`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TerminalInput {
    /// The typed text.
    pub keys: String,
    /// The size of the window, if it has changed.
    pub size: Option<WindowSize>,
}

/// The size of a terminal's window, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WindowSize {
    /// The number of columns.
    pub columns: u16,
    /// The number of rows.
    pub rows: u16,
}

/// The exit status of a session's command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionEnd {
    /// The exit code; 128 + N if the command was killed by signal N.
    pub code: u8,
    /// True if the replica exited, which also terminated the command.
    pub replica_exited: bool,
}

impl SessionRequest {
    /// The maximum request length, in bytes. The kernel accepts no longer argument.
    pub const MAX_BYTES: usize = 128 << 10;

    /// Returns the request for an interactive shell: bash if the replica has it.
    pub fn shell(terminal: Option<TerminalRequest>) -> Self {
        let command = ["sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"].map(String::from).into();
        Self::Exec { command, input: true, terminal }
    }
}

/// Formats the request as the audit log shows it, with the command as one would type it.
impl fmt::Display for SessionRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Exec { command, .. } => {
                let words: Vec<String> = command.iter().map(|word| quoted(word)).collect();
                format!("exec {}", words.join(" "))
            }
            Self::Run { command, entrypoint, .. } => {
                let words: Vec<String> = entrypoint.iter().chain(command).map(|word| quoted(word)).collect();
                format!("run {}", words.join(" "))
            }
            Self::Pack { path } => format!("copy from {}", quoted(path)),
            Self::Unpack { path } => format!("copy to {}", quoted(path)),
            Self::ExportVolumes { .. } => "export volumes".to_owned(),
            Self::ImportVolumes { replace: false, .. } => "import volumes".to_owned(),
            Self::ImportVolumes { replace: true, .. } => "import volumes and delete their data".to_owned(),
            Self::Forward { port } => format!("forward port {}", quoted(port)),
        };
        f.write_str(Line::from(text).as_str())
    }
}

/// Quotes a word for a shell, if that is necessary.
fn quoted(word: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:=,+@%".contains(character);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_log_shows_a_command_as_one_would_type_it() {
        let exec = |words: &[&str]| {
            let command = words.iter().map(|word| (*word).to_owned()).collect();
            SessionRequest::Exec { command, input: false, terminal: None }.to_string()
        };
        assert_eq!(exec(&["ls", "-l", "/tmp"]), "exec ls -l /tmp");
        assert_eq!(exec(&["sh", "-c", "echo it's $HOME", ""]), r"exec sh -c 'echo it'\''s $HOME' ''");
        assert_eq!(exec(&["printf", "\u{1b}[2J\nx"]), "exec printf '\u{fffd}[2J x'");
        assert!(exec(&["x".repeat(100_000).as_str()]).len() <= Line::MAX_BYTES);
    }
}
