use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::process::Command;
use std::process::Stdio;
use std::time::{Duration, Instant};

use icefield_process::{Run, last_line};
use icefield_spec::Name;
use serde_json::json;

use super::Failure;
use crate::log_sinks::line::LogLine;

/// A log sink that pipes lines to a command's stdin.
#[derive(Debug)]
pub(in crate::log_sinks) struct CommandSink {
    pub(super) command: Vec<String>,
    pub(super) node: Name,
    pub(super) environment: BTreeMap<String, String>,
    pub(super) user: Option<u32>,
    pub(super) shim: Vec<OsString>,
}

impl CommandSink {
    /// The timeout for the command.
    const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

    /// Runs the command with these lines. Exit status 0 acknowledges them. Any processes that it orphans are killed.
    pub(super) async fn send(&self, lines: &[LogLine]) -> Result<(), Failure> {
        let (Some(program), Some((shim, shim_arguments))) = (self.command.first(), self.shim.split_first()) else {
            return Err(Failure::new("no command"));
        };
        let failed = |reason: String| Failure::new(format!("{program}: {reason}"));
        let user = self.user.map(|user| user.to_string()).unwrap_or_default();
        // The shim is not killed with this task, because it still has to kill what the program has started.
        let mut command = Command::new(shim);
        command
            .args(shim_arguments)
            .args(["bounded", &Self::EXIT_TIMEOUT.as_millis().to_string(), &user])
            .args(&self.command);
        command.env_clear().envs(&self.environment).current_dir("/");
        let (input, begun) = (self.encode(lines), Instant::now());
        let run = Run::new(&mut command, Self::EXIT_TIMEOUT * 2).input(&input).stdout(Stdio::null()).survive_drop();
        match run.output_async().await {
            Err(error) if error.kind() != io::ErrorKind::TimedOut => Err(failed(error.to_string())),
            Ok(output) if output.status.success() => Ok(()),
            Ok(output) if begun.elapsed() < Self::EXIT_TIMEOUT => {
                Err(failed(format!("{} {}", output.status, last_line(&output.stderr)).trim_end().to_owned()))
            }
            _ => Err(failed(format!("timed out after {} seconds", Self::EXIT_TIMEOUT.as_secs()))),
        }
    }

    fn encode(&self, lines: &[LogLine]) -> Vec<u8> {
        let mut text = Vec::new();
        for line in lines {
            let mut object = json!({
                "at": line.nanos / 1_000_000,
                "service": line.replica.service.as_str(),
                "replica": line.replica.to_string(),
                "node": self.node.as_str(),
                "line": line.text,
            });
            if let Some(namespace) = line.namespace() {
                object["namespace"] = namespace.into();
            }
            text.extend_from_slice(object.to_string().as_bytes());
            text.push(b'\n');
        }
        text
    }
}
