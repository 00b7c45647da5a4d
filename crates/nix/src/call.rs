use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::NixError;
use crate::confinement::Confinement;

/// A run of a program, which answers on standard output and reports progress on standard error.
pub(crate) struct Call<'a> {
    command: Command,
    what: String,
    timeout: Duration,
    log: Option<PathBuf>,
    on_line: Option<&'a (dyn Fn(&str) + Sync)>,
    stop: Option<&'a AtomicBool>,
    confinement: Option<Confinement>,
}

/// The number of last lines that are shown after a failure.
const SHOWN_LINES: usize = 25;
/// The longest line that is kept whole, in bytes.
const MAX_LINE: u64 = 64 << 10;
/// The interval for checking whether the program must be stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time that the program has to end after SIGTERM.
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

    /// Writes everything from standard error to a file.
    pub(crate) fn log(mut self, log: impl Into<PathBuf>) -> Self {
        self.log = Some(log.into());
        self
    }

    /// Passes each line from standard error to `on_line`.
    pub(crate) const fn on_line(mut self, on_line: &'a (dyn Fn(&str) + Sync)) -> Self {
        self.on_line = Some(on_line);
        self
    }

    /// Stops the program when `stop` is set.
    pub(crate) const fn stop(mut self, stop: &'a AtomicBool) -> Self {
        self.stop = Some(stop);
        self
    }

    /// Hides all files from the program that `confinement` does not name.
    pub(crate) fn confined(mut self, confinement: Option<Confinement>) -> Self {
        self.confinement = confinement;
        self
    }

    fn spawn(&mut self) -> std::io::Result<Child> {
        let command = self.command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        match &self.confinement {
            Some(confinement) => confinement.spawn(command),
            None => command.spawn(),
        }
    }

    /// Runs the program to its end, and returns its answer.
    pub(crate) fn run(mut self) -> Result<String, NixError> {
        let program = self.command.get_program().to_string_lossy().into_owned();
        let mut child = self.spawn().map_err(|source| match source.kind() {
            ErrorKind::NotFound => NixError::Absent { program: program.clone() },
            _ => NixError::NotRun { program: program.clone(), source },
        })?;
        let (sender, lines) = channel();
        let stdout = child.stdout.take();
        let stderr = child.stderr.take();
        let answer = std::thread::spawn(move || {
            let mut answer = Vec::new();
            // If reading fails halfway, the answer cannot be parsed, which the caller reports.
            let _ = stdout.map(|mut stdout| stdout.read_to_end(&mut answer));
            String::from_utf8_lossy(&answer).into_owned()
        });
        std::thread::spawn(move || {
            let Some(stderr) = stderr else { return };
            let mut reader = BufReader::new(stderr);
            loop {
                let mut line = Vec::new();
                match (&mut reader).take(MAX_LINE).read_until(b'\n', &mut line) {
                    Ok(0) | Err(_) => return,
                    Ok(_) => {}
                }
                let line = String::from_utf8_lossy(&line).trim_end_matches(['\n', '\r']).to_owned();
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        let mut log = self.log.as_deref().map(create).transpose()?;
        let mut last: VecDeque<String> = VecDeque::new();
        let start = Instant::now();
        let end = loop {
            match lines.recv_timeout(POLL_INTERVAL) {
                // Nix's garbage collector says so if it cannot read `/proc`, and does without.
                Ok(line) if self.confinement.is_some() && line.starts_with("GC Warning: pthread_getattr_np") => {}
                Ok(line) => {
                    if let Some(file) = &mut log {
                        // A full disk must not stop the program. The last lines are shown in any case.
                        let _ = writeln!(file, "{line}");
                    }
                    if let Some(on_line) = self.on_line {
                        on_line(&line);
                    }
                    if last.len() == SHOWN_LINES {
                        last.pop_front();
                    }
                    last.push_back(line);
                }
                Err(RecvTimeoutError::Disconnected) => break End::Finished,
                Err(RecvTimeoutError::Timeout) => {}
            }
            if self.stop.is_some_and(|stop| stop.load(Ordering::Relaxed)) {
                break End::Stopped;
            }
            if start.elapsed() > self.timeout {
                break End::TimedOut;
            }
        };
        let output = Vec::from(last).join("\n");
        match end {
            End::Finished => {}
            End::Stopped => {
                terminate(&mut child);
                return Err(NixError::Stopped { what: self.what });
            }
            End::TimedOut => {
                terminate(&mut child);
                return Err(NixError::TimedOut { what: self.what, after: self.timeout, output, log: self.log });
            }
        }
        let status = child.wait().map_err(|source| NixError::NotRun { program, source })?;
        let answer = answer.join().unwrap_or_default();
        if status.success() {
            return Ok(answer);
        }
        let output = if output.is_empty() { status.to_string() } else { output };
        Err(NixError::Failed { what: self.what, output, log: self.log })
    }
}

/// The reason why a call no longer waits for output.
enum End {
    /// The program has closed its standard error.
    Finished,
    /// The caller wants the program to stop.
    Stopped,
    /// The program did not end in time.
    TimedOut,
}

fn create(path: &Path) -> Result<File, NixError> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).map_err(NixError::file("create", folder))?;
    }
    File::create(path).map_err(NixError::file("create", path))
}

/// Sends SIGTERM first, so that the program can stop its own child processes. Kills it if it does not end in time.
fn terminate(child: &mut Child) {
    if let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, Signal::TERM);
    }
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
    fn an_answer_is_given_and_what_is_said_is_logged() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("logs/a.log");
        assert_eq!(sh("echo well >&2; echo 42").log(&log).run().unwrap(), "42\n");
        assert_eq!(std::fs::read_to_string(log).unwrap(), "well\n");
    }

    #[test]
    fn a_failure_shows_the_last_lines_and_where_the_rest_is() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("a.log");
        let error = sh("i=0; while [ $i -lt 100 ]; do echo line $i >&2; i=$((i+1)); done; exit 1").log(&log).run();
        let text = error.unwrap_err().to_string();
        assert!(text.contains("line 99") && text.contains("line 75") && !text.contains("line 74"), "{text}");
        assert!(text.contains(log.to_str().unwrap()));
    }

    #[test]
    fn what_takes_too_long_or_is_not_wanted_any_longer_is_ended() {
        let error = sh("echo before >&2; exec sleep 100").timeout(Duration::from_millis(100)).run().unwrap_err();
        assert!(matches!(&error, NixError::TimedOut { output, .. } if output == "before"), "{error}");
        let stop = AtomicBool::new(true);
        let error = sh("exec sleep 100").stop(&stop).run().unwrap_err();
        assert!(matches!(error, NixError::Stopped { .. }), "{error}");
    }
}
