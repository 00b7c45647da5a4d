use std::collections::BTreeMap;
use std::ffi::OsString;
use std::future::pending;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use icefield_spec::Name;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::time::timeout;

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
    /// The maximum number of stderr bytes in an error message.
    const MAX_STDERR: usize = 512;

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
        command.env_clear().envs(&self.environment).current_dir("/").process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let begun = Instant::now();
        let mut child = command.spawn().map_err(|error| failed(error.to_string()))?;
        let mut output = Vec::new();
        match timeout(Self::EXIT_TIMEOUT * 2, run(&mut child, &self.encode(lines), &mut output)).await {
            Ok(Err(error)) => Err(failed(error.to_string())),
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) if begun.elapsed() < Self::EXIT_TIMEOUT => {
                let output = String::from_utf8_lossy(&output);
                let last = output.trim().lines().next_back().unwrap_or_default();
                Err(failed(format!("{status} {last}").trim_end().to_owned()))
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

/// Writes `input` to the command and waits for it to exit. `output` gets the beginning of its stderr.
async fn run(child: &mut Child, input: &[u8], output: &mut Vec<u8>) -> io::Result<ExitStatus> {
    let stdin = child.stdin.take();
    let stderr = child.stderr.take();
    let write = async {
        let Some(mut stdin) = stdin else { return };
        // If the command exits early, its status decides whether the lines were accepted.
        let _ = stdin.write_all(input).await;
    };
    let read = async {
        let Some(mut stderr) = stderr else { return };
        let mut buffer = [0; CommandSink::MAX_STDERR];
        while let Ok(length @ 1..) = stderr.read(&mut buffer).await {
            let capacity = CommandSink::MAX_STDERR - output.len();
            output.extend_from_slice(&buffer[..length.min(capacity)]);
        }
    };
    let streams = async {
        tokio::join!(write, read);
        pending::<()>().await;
    };
    // An orphaned child may keep stderr open.
    tokio::select! {
        biased;
        () = streams => Err(io::ErrorKind::Other.into()),
        status = child.wait() => status,
    }
}
