use std::collections::VecDeque;
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use icefield_process::{Run, Running};
use icefield_spec::Bytes;
use rustix::process::{Signal, kill_process};

use crate::NixError;
use crate::confinement::Confinement;
use crate::kernel::memory_of;

/// A subprocess invocation that returns its result on stdout and reports progress on stderr.
pub(crate) struct Call<'a> {
    command: Command,
    what: String,
    timeout: Duration,
    log: Option<PathBuf>,
    on_line: Option<&'a (dyn Fn(&str) + Sync)>,
    stop: Option<&'a AtomicBool>,
    confinement: Option<Confinement>,
}

/// The number of trailing stderr lines shown after a failure.
const STDERR_TAIL_LINES: usize = 25;
/// The maximum size of stdout, in bytes.
const MAX_STDOUT: u64 = 64 << 20;
/// The maximum size in bytes of a log.
const MAX_LOG: u64 = 128 << 20;
/// The default timeout, for programs that only have to wait for the network.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);

impl<'a> Call<'a> {
    /// Creates a call. `what` describes its purpose in errors: `building the service web`.
    pub(crate) fn new(command: Command, what: impl Into<String>) -> Self {
        Self {
            command,
            what: what.into(),
            timeout: DEFAULT_TIMEOUT,
            log: None,
            on_line: None,
            stop: None,
            confinement: None,
        }
    }

    pub(crate) const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Appends everything from stderr to a file.
    pub(crate) fn log(mut self, log: impl Into<PathBuf>) -> Self {
        self.log = Some(log.into());
        self
    }

    /// Passes each line from stderr to `on_line`.
    pub(crate) const fn on_line(mut self, on_line: &'a (dyn Fn(&str) + Sync)) -> Self {
        self.on_line = Some(on_line);
        self
    }

    /// Stops the process when `stop` is set.
    pub(crate) const fn stop(mut self, stop: &'a AtomicBool) -> Self {
        self.stop = Some(stop);
        self
    }

    /// Restricts the file access and memory of the process to `confinement`.
    pub(crate) fn confined(mut self, confinement: Option<Confinement>) -> Self {
        self.confinement = confinement;
        self
    }

    /// Runs the process to completion, and returns its stdout.
    pub(crate) fn run(mut self) -> Result<String, NixError> {
        let program = self.command.get_program().to_string_lossy().into_owned();
        let mut command = std::mem::replace(&mut self.command, Command::new(&program));
        let mut transcript = StderrLog::new(self.log.as_deref())?;
        let timeout = self.timeout;
        // Nix may ask for the password of an SSH key.
        let start = move |command: &mut Command| {
            Run::new(command, timeout).max_stdout(MAX_STDOUT as usize).foreground().start()
        };
        let supervise = |running| self.supervise(running, &mut transcript);
        let started = match &self.confinement {
            Some(confinement) => confinement.run(command, start, supervise),
            None => start(&mut command).map(supervise),
        };
        let end = started.map_err(|source| match source.kind() {
            ErrorKind::NotFound => NixError::NotInstalled { program: program.clone() },
            _ => NixError::Spawn { program: program.clone(), source },
        })?;
        let (what, log, output) = (self.what, self.log, transcript.last_lines());
        Err(match end {
            Ok(end) if end.status.success() => return Ok(String::from_utf8_lossy(&end.stdout).into_owned()),
            Ok(end) if output.is_empty() => NixError::Failed { what, output: end.status.to_string(), log },
            Ok(_) => NixError::Failed { what, output, log },
            Err(source) => match (source.kind(), self.confinement) {
                (ErrorKind::Interrupted, _) => NixError::Cancelled { what },
                (ErrorKind::TimedOut, _) => NixError::TimedOut { what, after: timeout, output, log },
                (ErrorKind::FileTooLarge, _) => NixError::OutputTooLarge { what, limit: Bytes::new(MAX_STDOUT) },
                (ErrorKind::OutOfMemory, Some(confinement)) => {
                    NixError::OutOfMemory { what, limit: confinement.memory }
                }
                _ => NixError::Spawn { program, source },
            },
        })
    }

    /// Collects output until the process exits or must be killed.
    fn supervise(&self, running: Running, transcript: &mut StderrLog) -> std::io::Result<std::process::Output> {
        let pid = running.pid();
        let on_line = |line: String| {
            // Nix's garbage collector prints this harmless warning when it cannot read `/proc`.
            if self.confinement.is_none() || !line.starts_with("GC Warning: pthread_getattr_np") {
                self.on_line.inspect(|on_line| on_line(&line));
                transcript.add(line);
            }
        };
        running.follow(on_line, || {
            if self.stop.is_some_and(|stop| stop.load(Ordering::Relaxed)) {
                return Err(ErrorKind::Interrupted.into());
            }
            if self
                .confinement
                .as_ref()
                .is_some_and(|confinement| memory_of(pid).is_some_and(|used| used > confinement.memory))
            {
                // Skip the grace period, in which it could allocate gigabytes more.
                kill_process(pid, Signal::KILL)?;
                return Err(ErrorKind::OutOfMemory.into());
            }
            Ok(())
        })
    }
}

/// Captured stderr: the last lines in memory, and the first [`MAX_LOG`] bytes in a log file.
struct StderrLog {
    last: VecDeque<String>,
    log: Option<File>,
    logged: u64,
}

impl StderrLog {
    fn new(log: Option<&Path>) -> Result<Self, NixError> {
        Ok(Self { last: VecDeque::new(), log: log.map(create).transpose()?, logged: 0 })
    }

    fn add(&mut self, line: String) {
        self.logged += line.len() as u64 + 1;
        // A full disk must not stop the process. The last lines are shown in any case.
        if let Some(mut full) = self.log.take_if(|_| self.logged > MAX_LOG) {
            let _ = writeln!(full, "Log truncated at {}.", Bytes::new(MAX_LOG));
        } else if let Some(file) = &mut self.log {
            let _ = writeln!(file, "{line}");
        }
        // Nix indents the cause of a failed evaluation, below a trace of nixpkgs' internals.
        if line.starts_with("       error:") {
            self.last.clear();
        }
        if self.last.len() == STDERR_TAIL_LINES {
            self.last.pop_front();
        }
        self.last.push_back(line);
    }

    fn last_lines(self) -> String {
        Vec::from(self.last).join("\n")
    }
}

fn create(path: &Path) -> Result<File, NixError> {
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory).map_err(NixError::file("create", directory))?;
    }
    File::options().create(true).append(true).open(path).map_err(NixError::file("create", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str) -> Call<'static> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        Call::new(command, "trying")
    }

    #[test]
    fn stdout_is_returned_and_stderr_is_logged() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("logs/a.log");
        assert_eq!(sh("echo well >&2; echo 42").log(&log).run().unwrap(), "42\n");
        assert_eq!(std::fs::read_to_string(log).unwrap(), "well\n");
    }

    #[test]
    fn a_failure_shows_the_last_lines_and_where_the_rest_is() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("a.log");
        let error = sh("i=0; while [ $i -lt 100 ]; do echo line $i >&2; i=$((i+1)); done; exit 1").log(&log).run();
        let text = error.unwrap_err().to_string();
        assert!(text.contains("line 99") && text.contains("line 75") && !text.contains("line 74"), "{text}");
        assert!(text.contains(log.to_str().unwrap()));
    }

    #[test]
    fn process_is_killed_on_timeout_or_cancellation() {
        let error = sh("echo before >&2; exec sleep 100").timeout(Duration::from_secs(2)).run().unwrap_err();
        assert!(matches!(&error, NixError::TimedOut { output, .. } if output == "before"), "{error}");
        let stop = AtomicBool::new(true);
        let error = sh("exec sleep 100").stop(&stop).run().unwrap_err();
        assert!(matches!(error, NixError::Cancelled { .. }), "{error}");
    }

    #[test]
    fn the_timeout_also_holds_after_the_outputs_are_closed() {
        let error = sh("exec sleep 100 >&- 2>&-").timeout(Duration::from_millis(100)).run().unwrap_err();
        assert!(matches!(error, NixError::TimedOut { .. }), "{error}");
    }

    #[test]
    fn stdout_and_log_sizes_are_bounded() {
        let error = sh("exec cat /dev/zero").timeout(Duration::from_secs(30)).run().unwrap_err();
        assert_eq!(error.to_string(), "trying: nix output exceeds 64MiB");
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("a.log");
        let error = sh("head -c 140M /dev/zero >&2; echo the end >&2; exit 1").log(&log).run().unwrap_err();
        assert!(error.to_string().ends_with("the end"));
        let logged = std::fs::read(log).unwrap();
        assert!(logged.len() as u64 <= MAX_LOG + 100 && logged.ends_with(b"Log truncated at 128MiB.\n"));
    }

    #[test]
    fn confined_process_is_killed_at_its_memory_limit() {
        let mut confinement = Confinement::new(&crate::NixConfig::default(), &[]).unwrap();
        confinement.memory = Bytes::new(16 << 20);
        let doubling = sh("x=a; for _ in $(seq 26); do x=$x$x; done; sleep 5");
        let error = doubling.confined(Some(confinement)).run().unwrap_err();
        assert_eq!(error.to_string(), "trying: evaluation exceeded the memory limit of 16MiB");
    }

    #[test]
    fn the_trace_of_an_evaluation_is_only_in_the_log() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let error =
            sh(r"printf 'error:\n       … while calling\n       error: typo\n' >&2; exit 1").log(log.path()).run();
        assert!(matches!(error, Err(NixError::Failed { output, .. }) if output.trim() == "error: typo"));
        assert!(std::fs::read_to_string(log).unwrap().contains("while calling"));
    }
}
