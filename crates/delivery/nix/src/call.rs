use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use icefield_spec::Bytes;
use rustix::process::{Pid, Signal, kill_process};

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
/// The maximum line length, in bytes.
const MAX_LINE: u64 = 64 << 10;
/// The maximum size of stdout, in bytes.
const MAX_STDOUT: u64 = 64 << 20;
/// The maximum size in bytes of a log.
const MAX_LOG: u64 = 128 << 20;
/// The interval for checking whether the process must be stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The grace period after SIGTERM.
const STOP_GRACE: Duration = Duration::from_secs(3);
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
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut transcript = StderrLog::new(self.log.as_deref())?;
        let supervise = |mut child: Child| {
            let end = self.supervise(&mut child, &mut transcript);
            if !matches!(end, Ok(Outcome::Finished(..))) {
                terminate(&mut child);
            }
            end
        };
        let started = match &self.confinement {
            Some(confinement) => confinement.run(command, supervise),
            None => command.spawn().map(supervise),
        };
        let end = started.map_err(|source| match source.kind() {
            ErrorKind::NotFound => NixError::NotInstalled { program: program.clone() },
            _ => NixError::Spawn { program: program.clone(), source },
        })?;
        let what = self.what;
        let log = self.log;
        let output = transcript.last_lines();
        match end.map_err(|source| NixError::Spawn { program, source })? {
            Outcome::Finished(status, response) if status.success() => Ok(response),
            Outcome::Finished(status, _) if output.is_empty() => {
                Err(NixError::Failed { what, output: status.to_string(), log })
            }
            Outcome::Finished(..) => Err(NixError::Failed { what, output, log }),
            Outcome::Cancelled => Err(NixError::Cancelled { what }),
            Outcome::TimedOut => Err(NixError::TimedOut { what, after: self.timeout, output, log }),
            Outcome::TooLarge => Err(NixError::OutputTooLarge { what, limit: Bytes::new(MAX_STDOUT) }),
            Outcome::OutOfMemory(limit) => Err(NixError::OutOfMemory { what, limit }),
        }
    }

    /// Collects output until the process exits or must be killed.
    fn supervise(&self, child: &mut Child, transcript: &mut StderrLog) -> std::io::Result<Outcome> {
        let outputs = read_outputs(child);
        let start = Instant::now();
        let mut response = String::new();
        let mut next_check = start;
        loop {
            match outputs.recv_timeout(POLL_INTERVAL) {
                // Nix's garbage collector prints this harmless warning when it cannot read `/proc`.
                Ok(Output::Line(line))
                    if self.confinement.is_some() && line.starts_with("GC Warning: pthread_getattr_np") => {}
                Ok(Output::Line(line)) => {
                    self.on_line.inspect(|on_line| on_line(&line));
                    transcript.add(line);
                }
                Ok(Output::Stdout(all)) => response = all,
                Ok(Output::TooLarge) => return Ok(Outcome::TooLarge),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => match child.try_wait()? {
                    Some(status) => return Ok(Outcome::Finished(status, response)),
                    None => std::thread::sleep(Duration::from_millis(1)),
                },
            }
            if self.stop.is_some_and(|stop| stop.load(Ordering::Relaxed)) {
                return Ok(Outcome::Cancelled);
            }
            if start.elapsed() > self.timeout {
                return Ok(Outcome::TimedOut);
            }
            if let Some(confinement) = self.confinement.as_ref()
                && Instant::now() >= next_check
            {
                next_check = Instant::now() + POLL_INTERVAL;
                if memory_of(child).is_some_and(|used| used > confinement.memory) {
                    // Skip the grace period, in which it could allocate gigabytes more.
                    child.kill()?;
                    return Ok(Outcome::OutOfMemory(confinement.memory));
                }
            }
        }
    }
}

/// The outcome of a subprocess.
enum Outcome {
    /// The process exited with this status and stdout.
    Finished(ExitStatus, String),
    /// The caller cancelled the call.
    Cancelled,
    /// The process timed out.
    TimedOut,
    /// Stdout exceeded [`MAX_STDOUT`].
    TooLarge,
    /// The process exceeded this memory limit.
    OutOfMemory(Bytes),
}

/// A piece of a process's output.
enum Output {
    /// A line of stderr.
    Line(String),
    /// All of stdout.
    Stdout(String),
    /// Stdout exceeded [`MAX_STDOUT`].
    TooLarge,
}

/// Reads stdout and stderr on threads. The channel closes once both reach EOF, and applies backpressure while it is full.
fn read_outputs(child: &mut Child) -> Receiver<Output> {
    let (sender, outputs) = sync_channel(64);
    if let Some(stdout) = child.stdout.take() {
        let sender = sender.clone();
        std::thread::spawn(move || {
            let mut stdout = stdout.take(MAX_STDOUT + 1);
            let mut response = Vec::new();
            // If reading fails halfway, the response cannot be parsed, which the caller reports.
            let _ = stdout.read_to_end(&mut response);
            let _ = sender.send(match stdout.limit() {
                0 => Output::TooLarge,
                _ => Output::Stdout(String::from_utf8_lossy(&response).into_owned()),
            });
        });
    }
    if let Some(mut stderr) = child.stderr.take().map(BufReader::new) {
        std::thread::spawn(move || {
            let mut line = Vec::new();
            while (&mut stderr).take(MAX_LINE).read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
                let text = String::from_utf8_lossy(&line).trim_end_matches(['\n', '\r']).to_owned();
                if sender.send(Output::Line(text)).is_err() {
                    return;
                }
                line.clear();
            }
        });
    }
    outputs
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

/// Sends SIGTERM, so that the process can stop its children, then SIGKILL after the grace period.
fn terminate(child: &mut Child) {
    let _ = kill_process(Pid::from_child(child), Signal::TERM);
    let start = Instant::now();
    while start.elapsed() < STOP_GRACE {
        if child.try_wait().is_ok_and(|ended| ended.is_some()) {
            return;
        }
        std::thread::sleep(POLL_INTERVAL / 5);
    }
    let _ = child.kill();
    let _ = child.wait();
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
