//! Helpers for local files, subprocesses and the clock.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use icefield_process::{Run, UNLIMITED, checked, name_of};
use icefield_spec::Timestamp;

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

/// Runs a command with `input` on stdin, and returns its trimmed stdout. On failure, the error is the end of its stderr.
///
/// It runs in the foreground, where SSH can ask for a password.
pub(crate) fn run_within(command: &mut Command, input: Stdio, timeout: Duration) -> io::Result<String> {
    let output = Run::new(command, timeout).stdin(input).foreground().output()?;
    match checked(&name_of(command), &output) {
        Ok(stdout) => Ok(stdout.trim().to_owned()),
        Err(error) if output.stderr.trim_ascii().is_empty() => Err(error),
        Err(_) => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}

/// Runs a program without input or timeout; see [`run_within`].
pub(crate) fn run(command: &mut Command) -> io::Result<String> {
    run_within(command, Stdio::null(), UNLIMITED)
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
        assert!(error.ends_with("\n200000") && error.len() <= 64 << 10);
        assert_eq!(run(Command::new("echo").arg("a")).unwrap(), "a");
    }
}
