//! Helpers for local files, subprocesses and the clock.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use icefield_spec::Timestamp;
use rustix::process::{Pid, Signal, kill_process};

/// The maximum captured output of a subprocess, in bytes.
const MAX_OUTPUT: u64 = 16 << 10;

/// Adds the failed action to an error.
pub(crate) trait Context<T> {
    /// Turns an error into "cannot ACTION: ERROR".
    fn context(self, action: impl Display) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, action: impl Display) -> io::Result<T> {
        self.map_err(Into::into).map_err(|error| io::Error::new(error.kind(), format!("cannot {action}: {error}")))
    }
}

/// Reads a file of at most `max_bytes` bytes; `None` if there is none.
pub(crate) fn read_small(path: &Path, max_bytes: usize) -> io::Result<Option<Vec<u8>>> {
    let mut content = Vec::new();
    match File::open(path).and_then(|file| file.take(max_bytes as u64 + 1).read_to_end(&mut content)) {
        Ok(size) if size > max_bytes => {
            Err(io::Error::other(format!("{} has more than {max_bytes} bytes", path.display())))
        }
        Ok(_) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).context(format_args!("read {}", path.display())),
    }
}

/// Returns the last `max_bytes` bytes of a file as text.
pub(crate) fn tail(mut file: &File, max_bytes: u64) -> io::Result<String> {
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(max_bytes)))?;
    let mut end = Vec::new();
    file.take(max_bytes).read_to_end(&mut end)?;
    Ok(String::from_utf8_lossy(&end).trim().to_owned())
}

/// Runs a command with `input` on stdin, and returns the tail of its stdout. On failure, the error contains the tail of its stderr.
pub(crate) fn run_with(command: &mut Command, input: Stdio) -> io::Result<String> {
    run_within(command, input, None)
}

/// Like [`run_with`], but sends SIGTERM after `timeout`.
pub(crate) fn run_within(command: &mut Command, input: Stdio, timeout: Option<Duration>) -> io::Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let child = command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.context(format_args!("start {program}"))?;
    let out = child.stdout.take().expect("the child's stdio is piped");
    let messages = child.stderr.take().expect("the child's stdio is piped");
    let pid = Pid::from_child(&child);
    let (out, messages, has_timed_out) = std::thread::scope(|scope| {
        let (reading, has_ended) = channel::<()>();
        // The child is reaped only after this scope, so its PID cannot be reused meanwhile.
        let timer = scope.spawn(move || {
            timeout.is_some_and(|timeout| has_ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout))
                && kill_process(pid, Signal::TERM).is_ok()
        });
        let messages = scope.spawn(|| last_bytes(messages));
        let out = last_bytes(out);
        let messages = messages.join().unwrap_or_default();
        drop(reading);
        (out, messages, timer.join().unwrap_or_default())
    });
    match child.wait()? {
        status if status.success() => Ok(out),
        _ if has_timed_out => Err(io::Error::new(io::ErrorKind::TimedOut, format!("{program} timed out"))),
        status if messages.is_empty() => Err(io::Error::other(format!("{program} failed with {status}"))),
        _ => Err(io::Error::other(messages)),
    }
}

/// Runs a program without input; see [`run_with`].
pub(crate) fn run(command: &mut Command) -> io::Result<String> {
    run_with(command, Stdio::null())
}

/// Reads a stream to EOF, and returns its tail.
fn last_bytes(mut from: impl io::Read) -> String {
    let mut kept = Vec::new();
    while from.by_ref().take(MAX_OUTPUT).read_to_end(&mut kept).is_ok_and(|read| read > 0) {
        kept.drain(..kept.len().saturating_sub(MAX_OUTPUT as usize));
    }
    String::from_utf8_lossy(&kept).trim().to_owned()
}

/// Returns the current wall-clock time.
pub(crate) fn now() -> Timestamp {
    Timestamp::EPOCH + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_long_output_is_kept() {
        let error = run(Command::new("sh").args(["-c", "seq 100000; seq 200000 >&2; false"])).unwrap_err().to_string();
        assert!(error.ends_with("\n200000") && error.len() <= MAX_OUTPUT as usize);
        assert_eq!(run(Command::new("echo").arg("a")).unwrap(), "a");
    }

    #[test]
    fn a_program_is_stopped_at_its_timeout() {
        let sleep = |seconds, timeout| run_within(Command::new("sleep").arg(seconds), Stdio::null(), Some(timeout));
        assert_eq!(sleep("1000", Duration::from_millis(10)).unwrap_err().to_string(), "sleep timed out");
        sleep("0", Duration::from_secs(1000)).unwrap();
    }
}
