use std::io::{self, Read};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use icefield_fs::untrusted::remove_tree;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open};

use crate::context::Context as _;
use crate::process::signal_pgid;

/// The number of trailing stderr bytes that are kept.
const MAX_STDERR: usize = 4 << 10;
/// The free space in bytes that must stay on a disk. Logs, volumes and records need it more.
pub(crate) const RESERVED_BYTES: u64 = 256 << 20;
/// The interval at which the free space is polled.
const INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };

/// Runs a command to completion, with the timeout `limit`.
///
/// # Errors
/// The command fails or times out. The message is the last line of its stderr.
pub fn run_tool(command: &mut Command, limit: Duration) -> io::Result<()> {
    run_tool_with_stdout(command, Stdio::null(), limit)
}

/// Runs a program like [`run_tool`], and writes its stdout to `output`.
pub(crate) fn run_tool_with_stdout(command: &mut Command, output: impl Into<Stdio>, limit: Duration) -> io::Result<()> {
    run(command.stdout(output), limit, || Ok(()))
}

/// Like [`run_tool`], but kills the command before it fills the disk that contains `directory`.
pub(crate) fn run_tool_with_disk_guard(directory: &Path, command: &mut Command, limit: Duration) -> io::Result<()> {
    check_free_space(directory)?;
    run(command.stdout(Stdio::null()), limit, || check_free_space(directory))
}

/// Fails if the disk with `directory` is nearly full.
pub(super) fn check_free_space(directory: &Path) -> io::Result<()> {
    let disk = rustix::fs::statvfs(directory)?;
    match disk.f_bavail.saturating_mul(disk.f_frsize) {
        RESERVED_BYTES.. => Ok(()),
        _ => Err(io::Error::other(format!(
            "the disk with {} is full: less than {} MiB would stay free",
            directory.display(),
            RESERVED_BYTES >> 20
        ))),
    }
}

fn run(command: &mut Command, limit: Duration, may_go_on: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let name = Path::new(command.get_program()).file_name().unwrap_or_default().display().to_string();
    let child = command.stderr(Stdio::piped()).process_group(0).spawn();
    let mut child = child.context(format_args!("start {name}"))?;
    let (sender, errors) = mpsc::channel();
    if let Some(pipe) = child.stderr.take() {
        std::thread::spawn(move || sender.send(last_line(pipe)));
    }
    let started = Instant::now();
    let pid = Pid::from_child(&child);
    let waited = pidfd_open(pid, PidfdFlags::empty()).map_err(io::Error::from).and_then(|process| {
        while !poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&INTERVAL)).is_ok_and(|ready| ready > 0) {
            may_go_on()?;
            if started.elapsed() > limit {
                let message = format!("{name} timed out after {} s", limit.as_secs());
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
        }
        Ok(())
    });
    if waited.is_err() {
        signal_pgid(pid, Signal::KILL);
    }
    let status = child.wait()?;
    waited?;
    if status.success() {
        return Ok(());
    }
    // A process that the program has left may still hold the pipe.
    let line = errors.recv_timeout(Duration::from_secs(1)).unwrap_or_default();
    Err(io::Error::other(match line.trim_start_matches("Error: ") {
        _ if status.code().is_none() => format!("{name} was killed"),
        "" => format!("{name} has failed ({status})"),
        line => line.to_owned(),
    }))
}

fn last_line(mut pipe: impl Read) -> String {
    let mut kept = Vec::new();
    let mut buffer = [0; MAX_STDERR];
    while let Ok(length @ 1..) = pipe.read(&mut buffer) {
        kept.extend_from_slice(&buffer[..length]);
        kept.drain(..kept.len().saturating_sub(MAX_STDERR));
    }
    let text = String::from_utf8_lossy(&kept);
    // nft follows its message with the statement, and a line that points into it.
    let skipped = if text.trim_end().ends_with(['^', '~']) { 2 } else { 0 };
    crun_message(&text).unwrap_or_else(|| text.trim().lines().nth_back(skipped).unwrap_or_default().trim().to_owned())
}

/// Returns the message of the JSON record that ends `text`. That of crun 1.28 has several lines, so the last one is only a brace.
fn crun_message(text: &str) -> Option<String> {
    let record: serde_json::Value = serde_json::from_str(&text[text.rfind("{\n")?..]).ok()?;
    Some(record["msg"].as_str()?.to_owned())
}

/// Deletes a file or a directory, if it exists.
pub(crate) fn delete(path: &Path) -> io::Result<()> {
    remove_tree(path).context(format_args!("delete {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str, limit: u64) -> String {
        run_tool(Command::new("sh").args(["-c", script]), Duration::from_millis(limit)).unwrap_err().to_string()
    }

    #[test]
    fn a_tool_that_fails_or_hangs_says_so() {
        assert_eq!(sh("yes | head -c 1000000 >&2; echo Error: no space >&2; exit 1", 20_000), "no space");
        assert_eq!(sh(r#"printf '{\n  "msg": "no init",\n  "level": "error"\n}\n' >&2; exit 1"#, 20_000), "no init");
        assert_eq!(sh(r"printf 'Error: no such chain\njump a\n     ^\n' >&2; exit 1", 20_000), "no such chain");
        assert_eq!(sh("kill -9 $$", 20_000), "sh was killed");
        assert_eq!(sh("sleep 1000", 10), "sh timed out after 0 s");
    }
}
