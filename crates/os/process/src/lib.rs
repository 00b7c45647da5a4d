//! Runs an external program to its end: with a timeout that kills everything it has started, and with bounded output.
//!
//! Processes that are meant to keep running, such as replicas and daemons, have supervisors instead.
//!
//! ```
//! use std::process::Command;
//! use std::time::Duration;
//!
//! use icefield_process::Run;
//!
//! let sorted = Run::new(&mut Command::new("sort"), Duration::from_secs(10)).input(b"b\na\n").stdout_text()?;
//! assert_eq!(sorted, "a\nb\n");
//! # std::io::Result::Ok(())
//! ```

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod running;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, PipeReader, Seek as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

pub use running::Running;

/// The timeout of a program that only looks something up, or makes one small change. Only one that hangs reaches it.
pub const SHORT: Duration = Duration::from_secs(60);
/// The timeout of a program that a user waits for, and can interrupt.
pub const UNLIMITED: Duration = Duration::MAX;

/// One run of a program. By default it has no input, and its output is captured; the streams that are set on the `Command` are ignored.
///
/// All errors name the program. Their kinds are those of `spawn`, such as `NotFound`; `TimedOut`; and `FileTooLarge` for too much output.
#[must_use]
pub struct Run<'a> {
    command: &'a mut Command,
    input: Option<&'a [u8]>,
    stdin: Option<Stdio>,
    stdout: Option<Stdio>,
    stderr: Option<Stdio>,
    merges_output: bool,
    policy: Policy,
}

/// The settings that apply while a program runs.
#[derive(Debug, Clone, Copy)]
struct Policy {
    timeout: Duration,
    max_stdout: usize,
    is_foreground: bool,
    kills_on_drop: bool,
}

impl<'a> Run<'a> {
    /// The default limit for captured stdout, in bytes.
    pub const MAX_STDOUT: usize = 64 << 20;

    /// Prepares a run in a process group of its own, which is killed after `timeout`.
    pub fn new(command: &'a mut Command, timeout: Duration) -> Self {
        let policy = Policy { timeout, max_stdout: Self::MAX_STDOUT, is_foreground: false, kills_on_drop: true };
        Self { command, input: None, stdin: None, stdout: None, stderr: None, merges_output: false, policy }
    }

    /// Gives the program these bytes as its stdin.
    pub fn input(self, input: &'a [u8]) -> Self {
        Self { input: Some(input), ..self }
    }

    /// Gives the program a stdin.
    pub fn stdin(self, stdin: impl Into<Stdio>) -> Self {
        Self { stdin: Some(stdin.into()), ..self }
    }

    /// Sends stdout there, and does not capture it.
    pub fn stdout(self, stdout: impl Into<Stdio>) -> Self {
        Self { stdout: Some(stdout.into()), ..self }
    }

    /// Sends stderr there, and does not capture it.
    pub fn stderr(self, stderr: impl Into<Stdio>) -> Self {
        Self { stderr: Some(stderr.into()), ..self }
    }

    /// Captures stdout as part of stderr.
    pub fn merge_output(self) -> Self {
        Self { merges_output: true, ..self }
    }

    /// Sets the limit for captured stdout, in bytes. Of stderr, only the end is kept.
    pub const fn max_stdout(mut self, bytes: usize) -> Self {
        self.policy.max_stdout = bytes;
        self
    }

    /// Keeps the program in this process's group, so that it can ask for a password, and gets Ctrl-C and whatever else ends that group.
    /// At the timeout, it gets SIGTERM and a few seconds to clean up. Then it is killed, with its descendants.
    pub const fn foreground(mut self) -> Self {
        self.policy.is_foreground = true;
        self
    }

    /// Lets the program go on if its run is dropped. That suits one that enforces a timeout of its own, and must clean up after it.
    pub const fn survive_drop(mut self) -> Self {
        self.policy.kills_on_drop = false;
        self
    }

    /// Starts the program.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn start(self) -> io::Result<Running> {
        let name = name_of(self.command);
        self.spawn(name.clone()).map_err(|error| io::Error::new(error.kind(), format!("cannot start {name}: {error}")))
    }

    /// Runs the program, and returns its output whatever its exit status.
    ///
    /// # Errors
    /// It cannot be started, or exceeds a limit.
    pub fn output(self) -> io::Result<Output> {
        self.start()?.follow(|_| {}, || Ok(()))
    }

    /// Like [`Self::output`], without blocking. Dropping the future kills the program.
    ///
    /// # Errors
    /// It cannot be started, or exceeds a limit.
    pub async fn output_async(self) -> io::Result<Output> {
        self.start()?.finish_async().await
    }

    /// Runs the program, and returns its stdout.
    ///
    /// # Errors
    /// Those of [`Self::output`], or the program fails. Then the message ends with the last line of its stderr.
    pub fn stdout_text(self) -> io::Result<String> {
        let name = name_of(self.command);
        checked(&name, &self.output()?)
    }

    /// Like [`Self::stdout_text`], without blocking. Dropping the future kills the program.
    ///
    /// # Errors
    /// Those of [`Self::stdout_text`].
    pub async fn stdout_text_async(self) -> io::Result<String> {
        let name = name_of(self.command);
        checked(&name, &self.output_async().await?)
    }

    fn spawn(self, name: String) -> io::Result<Running> {
        let stdin = match self.input {
            Some(input) => file_with(input)?.into(),
            None => self.stdin.unwrap_or_else(Stdio::null),
        };
        let (errors, stdout, stderr) = match self.stderr {
            Some(stderr) => (None, self.stdout, stderr),
            None => {
                let (reader, writer) = pipe()?;
                let stdout = if self.merges_output { Some(writer.try_clone()?.into()) } else { self.stdout };
                (Some(reader), stdout, writer.into())
            }
        };
        let (output, stdout) = match stdout {
            Some(stdout) => (None, stdout),
            None => pipe().map(|(reader, writer)| (Some(reader), writer.into()))?,
        };
        if !self.policy.is_foreground {
            self.command.process_group(0);
        }
        let child = self.command.stdin(stdin).stdout(stdout).stderr(stderr).spawn();
        // The command would keep its ends of the pipes open, and any lock that its stdin holds.
        self.command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Running::new(name, child?, self.policy, output, errors))
    }
}

/// Returns the last line of a program's output that is not blank.
pub fn last_line(output: &[u8]) -> String {
    /// The number of bytes that an error message may quote.
    const MAX_QUOTED: usize = 512;
    let output = output.trim_ascii();
    let end = String::from_utf8_lossy(&output[output.len().saturating_sub(MAX_QUOTED)..]);
    end.lines().next_back().unwrap_or_default().trim().to_owned()
}

/// Returns the stdout of the program `name`.
///
/// # Errors
/// The program has failed. The message ends with the last line of its stderr.
pub fn checked(name: &str, output: &Output) -> io::Result<String> {
    match last_line(&output.stderr) {
        _ if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        line if line.is_empty() => Err(io::Error::other(format!("{name} failed with {}", output.status))),
        line => Err(io::Error::other(format!("{name} failed with {}: {line}", output.status))),
    }
}

/// Returns the name of a command's program, without its directory.
pub fn name_of(command: &Command) -> String {
    Path::new(command.get_program()).file_name().unwrap_or_default().display().to_string()
}

/// Returns a pipe that is read without blocking.
fn pipe() -> io::Result<(PipeReader, io::PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    rustix::io::ioctl_fionbio(&reader, true)?;
    Ok((reader, writer))
}

/// Returns a file without a name. Unlike a pipe, it needs no writer, and older versions of nft can read it.
fn file_with(content: &[u8]) -> io::Result<File> {
    #[cfg(target_os = "linux")]
    let mut file = File::from(rustix::fs::memfd_create("input", rustix::fs::MemfdFlags::CLOEXEC)?);
    #[cfg(not(target_os = "linux"))]
    let mut file = tempfile::tempfile()?;
    file.write_all(content)?;
    file.rewind()?;
    Ok(file)
}
