//! Follows a running restic: reports its progress, explains its failure, and kills it when waiting is pointless.

use std::collections::BTreeMap;
use std::process::ExitStatus;
use std::time::Duration;
use std::{fs, io};

use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use tokio::process::Child;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::launch::Subcommand;
use crate::{ResticError, ResticErrorKind};

/// The time within which restic must read or write [`MIN_ACTIVITY_BYTES`].
const STALL_TIMEOUT: Duration = Duration::from_secs(180);
/// More than timers, keepalives and lock refreshes transfer during [`STALL_TIMEOUT`].
const MIN_ACTIVITY_BYTES: u64 = 128 << 10;
/// The time for which restic may retry one request. Since version 0.17, it would go on for 15 minutes.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of failed requests that are remembered.
const MAX_RETRIED_REQUESTS: usize = 1_000;
/// The time to wait for a killed restic, which may be stuck in a hung mount.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum length of a line on stdout. The list of snapshots is one line.
const MAX_OUTPUT_BYTES: usize = 16 << 20;
/// The maximum length of a line on stderr.
const MAX_ERROR_BYTES: usize = 16 << 10;
/// The maximum length of an error's detail.
const MAX_DETAIL_CHARS: usize = 500;

/// The progress of a backup or a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The bytes processed so far. For a restore with restic 0.14 or 0.15, it is an estimate.
    pub done: u64,
    /// The bytes to process, if they are known.
    pub total: Option<u64>,
}

/// The fields of restic's JSON messages that are used here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Message {
    #[serde(rename = "message_type")]
    kind: String,
    #[serde(alias = "bytes_restored")]
    bytes_done: u64,
    total_bytes: Option<u64>,
    #[serde(rename = "message")]
    text: String,
    item: String,
    error: FileError,
}

/// restic 0.14 gives the number of the error, and later versions its text.
#[derive(Default, Deserialize)]
#[serde(default)]
struct FileError {
    message: String,
    #[serde(rename = "Err")]
    number: Option<i32>,
}

/// Waits for restic, and returns its result: the last line on stdout that is no progress report.
pub(crate) async fn supervise(
    child: &mut Child,
    subcommand: Subcommand,
    report: &(dyn Fn(Progress) + Send + Sync),
) -> Result<String, ResticError> {
    let result = follow(child, subcommand, report).await;
    // Its lock is stale only once the process is reaped.
    let _ = timeout(KILL_TIMEOUT, child.kill()).await;
    result
}

async fn follow(
    child: &mut Child,
    subcommand: Subcommand,
    report: &(dyn Fn(Progress) + Send + Sync),
) -> Result<String, ResticError> {
    let pid = child.id().unwrap_or_default();
    // A huge index must not make the kernel kill a service instead.
    let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), "1000");
    let mut stdout = Lines::new(child.stdout.take(), MAX_OUTPUT_BYTES);
    let mut stderr = Lines::new(child.stderr.take(), MAX_ERROR_BYTES);
    let mut diagnosis = Diagnosis::new(subcommand);
    let mut output = String::new();
    let mut progress = None::<Progress>;
    let mut last_activity = (Instant::now(), 0);
    let mut ticks = interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            line = stdout.next(), if stdout.is_open() => match serde_json::from_str::<Message>(&line) {
                Ok(status) if status.kind == "status" => {
                    report(*progress.insert(Progress { done: status.bytes_done, total: status.total_bytes }));
                }
                _ if line.is_empty() => {}
                _ if subcommand == Subcommand::MasterKey && !line.contains(r#""encrypt":"#) => {}
                _ if subcommand == Subcommand::FindDuplicates && !line.starts_with("duplicates:") => {}
                _ => output = line,
            },
            line = stderr.next(), if stderr.is_open() => diagnosis.read(&line, Instant::now())?,
            status = child.wait(), if !stdout.is_open() && !stderr.is_open() => {
                let status = status.map_err(|error| ResticError::other("wait for restic", error))?;
                return diagnosis.conclude(status).map(|()| output);
            }
            now = ticks.tick() => {
                let Some((read, written)) = io_counters(pid) else { continue };
                if subcommand == Subcommand::Restore && progress.is_none() {
                    report(Progress { done: written, total: None });
                }
                // Unchanged files are progress without I/O, and messages are I/O without progress.
                let transferred = (read + written).saturating_sub(stdout.total + stderr.total);
                let activity = transferred.saturating_add(progress.unwrap_or_default().done);
                if activity.abs_diff(last_activity.1) >= MIN_ACTIVITY_BYTES {
                    last_activity = (now, activity);
                } else if now - last_activity.0 > STALL_TIMEOUT {
                    let detail = format!("restic has made no progress for {}s", STALL_TIMEOUT.as_secs());
                    return Err(ResticError::new(ResticErrorKind::Stalled, detail));
                }
            }
        }
    }
}

/// Returns the bytes that a process has read and written, including those on sockets.
fn io_counters(pid: u32) -> Option<(u64, u64)> {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    let counter = |name| text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
    counter("rchar: ").zip(counter("wchar: "))
}

/// The lines of a pipe. One that exceeds the limit is split.
struct Lines<R> {
    pipe: Option<BufReader<R>>,
    line: Vec<u8>,
    limit: usize,
    /// The bytes of all lines so far.
    total: u64,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    fn new(pipe: Option<R>, limit: usize) -> Self {
        Self { pipe: pipe.map(BufReader::new), line: Vec::new(), limit, total: 0 }
    }

    const fn is_open(&self) -> bool {
        self.pipe.is_some()
    }

    /// Returns the next line, or an empty one at the end. Cancelling it loses nothing.
    async fn next(&mut self) -> String {
        if let Some(pipe) = &mut self.pipe {
            let room = (self.limit - self.line.len()) as u64;
            if pipe.take(room).read_until(b'\n', &mut self.line).await.is_err() || self.line.is_empty() {
                self.pipe = None;
            }
        }
        self.total += self.line.len() as u64;
        String::from_utf8_lossy(&std::mem::take(&mut self.line)).trim().to_owned()
    }
}

/// The best explanation of a failure among the lines on restic's stderr.
struct Diagnosis {
    subcommand: Subcommand,
    best: Option<ResticError>,
    /// The time at which each retried request first failed.
    retries: BTreeMap<String, Instant>,
}

impl Diagnosis {
    const fn new(subcommand: Subcommand) -> Self {
        Self { subcommand, best: None, retries: BTreeMap::new() }
    }

    /// Takes a line into account. Returns an error if restic cannot succeed any more.
    fn read(&mut self, line: &str, now: Instant) -> Result<(), ResticError> {
        let message: Message = serde_json::from_str(line).unwrap_or_default();
        if message.kind == "error" {
            self.on_file_error(&message.item, message.error)?;
        } else if let Some((request, rest)) = line.split_once(" returned error, retrying after ") {
            let reason = rest.split_once(": ").map_or(rest, |(_delay, reason)| reason);
            let error = self.classify(&format!("{request}: {reason}"));
            self.on_retry(request, error, now)?;
        } else if let Some((request, _)) = line.split_once(" operation successful after ") {
            self.retries.remove(request);
        } else if message.kind == "exit_error" {
            self.consider(self.classify(message.text.lines().next().unwrap_or_default()));
        } else if !line.is_empty() {
            self.consider(self.classify(line));
        }
        Ok(())
    }

    fn on_file_error(&mut self, path: &str, FileError { message, number }: FileError) -> Result<(), ResticError> {
        use ResticErrorKind::{Denied, Other, Source};
        let reason = match number {
            Some(number) => io::Error::from_raw_os_error(number).to_string(),
            None if message.is_empty() => "unreadable, or damaged in the repository".to_owned(),
            None => message,
        };
        let error = ResticError::new(self.classify(&reason).kind, printable(&format!("{path:.120}: {reason}")));
        // restic would go on, and save a snapshot without an unreadable file. But it may finish storing data that the repository has lost.
        let is_unreadable =
            matches!(error.kind, Denied | Other) && !reason.contains("repository") && !reason.contains("canceled");
        if self.subcommand == Subcommand::Backup && is_unreadable {
            return Err(ResticError::new(Source, error.detail));
        }
        self.consider(error);
        Ok(())
    }

    fn on_retry(&mut self, request: &str, mut error: ResticError, now: Instant) -> Result<(), ResticError> {
        use ResticErrorKind::{Damaged, Denied, DiskFull, Full, Missing, NoSnapshot, Other, Unreachable};
        if let Some(damage) = self.best.take_if(|best| best.kind == Damaged) {
            return Err(damage);
        }
        if self.retries.len() >= MAX_RETRIED_REQUESTS {
            self.retries.pop_first();
        }
        let since = *self.retries.entry(request.to_owned()).or_insert(now);
        let is_permanent = matches!(error.kind, Full | DiskFull | Denied | Damaged | Missing | NoSnapshot);
        // SFTP and SeaweedFS have no specific error for a lack of space.
        let is_generic = ["SSH_FX_FAILURE", "internal error"].iter().any(|text| error.detail.contains(text));
        if request.starts_with("Save(") && is_generic {
            error = ResticError::new(Full, format!("it rejects writes, possibly for another reason: {}", error.detail));
        } else if request.starts_with("Load(") && error.detail.ends_with("EOF") && !error.detail.contains("://") {
            // The file is truncated, if it ends early every time.
            error.kind = Damaged;
        } else if error.kind == Other {
            error.kind = Unreachable;
        }
        if is_permanent || now - since >= RETRY_TIMEOUT {
            return Err(error);
        }
        Ok(())
    }

    fn classify(&self, text: &str) -> ResticError {
        let kind = match ResticErrorKind::of(text) {
            // A restore writes nothing to the target.
            ResticErrorKind::Full if self.subcommand == Subcommand::Restore => ResticErrorKind::DiskFull,
            kind => kind,
        };
        ResticError::new(kind, printable(&text.replace("Fatal: ", "")))
    }

    fn consider(&mut self, error: ResticError) {
        if self.best.as_ref().is_none_or(|best| error.kind < best.kind) {
            self.best = Some(error);
        }
    }

    fn conclude(self, status: ExitStatus) -> Result<(), ResticError> {
        let exited = |kind| ResticError::new(kind, format!("restic exited with {status}"));
        match (status.code(), self.best) {
            (Some(0), None) => Ok(()),
            (Some(0), Some(warning)) => {
                tracing::info!(subcommand = ?self.subcommand, kind = ?warning.kind, "restic succeeded with warnings");
                Ok(())
            }
            (None | Some(130), _) => Err(exited(ResticErrorKind::Interrupted)),
            (_, Some(error)) if error.kind == ResticErrorKind::Damaged => Err(error),
            (Some(3), best) if self.subcommand == Subcommand::Backup => {
                Err(ResticError::new(ResticErrorKind::Source, best.map(|error| error.detail).unwrap_or_default()))
            }
            // restic often exits before it has passed on the reason from ssh.
            (_, Some(ResticError { kind, detail })) if detail.contains("unable to start the sftp session") => {
                Err(ResticError::new(kind, format!("{detail}; the host key or the private key may be wrong")))
            }
            (_, best) => Err(best.unwrap_or_else(|| exited(ResticErrorKind::Other))),
        }
    }
}

fn printable(text: &str) -> String {
    text.chars().filter(|character| !character.is_control()).take(MAX_DETAIL_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    /// Each paragraph of the file is the expected kind, a description, and the stderr of a real restic.
    #[test]
    fn recorded_failures_are_classified() {
        for case in include_str!("failures.txt").split("\n\n") {
            let (title, stderr) = case.split_once('\n').unwrap();
            let mut diagnosis = Diagnosis::new(Subcommand::Check);
            let mut now = Instant::now();
            let read = stderr.lines().try_for_each(|line| {
                now += RETRY_TIMEOUT;
                diagnosis.read(line, now)
            });
            let error = read.and_then(|()| diagnosis.conclude(ExitStatus::from_raw(1 << 8))).unwrap_err();
            assert!(title.starts_with(&format!("{:?}:", error.kind)), "{title}: {error:?}");
        }
    }

    #[test]
    fn occasional_retries_do_not_stop_restic() {
        let mut diagnosis = Diagnosis::new(Subcommand::Backup);
        for pack in 0..3 {
            let line = format!("Save(<data/{pack}>) returned error, retrying after 1s: connection reset by peer");
            diagnosis.read(&line, Instant::now() + RETRY_TIMEOUT * pack).unwrap();
        }
    }

    #[tokio::test]
    async fn a_long_line_is_split() {
        let mut lines = Lines::new(Some(&b"abcdef\ng"[..]), 4);
        for expected in ["abcd", "ef", "g", ""] {
            assert!(lines.is_open());
            assert_eq!(lines.next().await, expected);
        }
        assert!(!lines.is_open());
    }
}
