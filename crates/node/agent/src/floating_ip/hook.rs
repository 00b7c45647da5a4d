//! The command that tells a cloud where a floating IP is.
//!
//! The holder repeats it even after a success: during a partition, another node may have claimed the address unnoticed.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use icefield_runtime::process::signal_pgid;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};
use serde::{Deserialize, Serialize};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after the first run. It doubles after each.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
const MAX_PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);
/// The number of bytes that are kept from the end of stderr.
const MAX_STDERR: usize = 512;
/// The most that is read from stderr at a time, in bytes: the capacity of a pipe.
const MAX_READ: u64 = 64 << 10;

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HookConfig {
    pub(crate) command: Vec<String>,
    pub(crate) environment: BTreeMap<String, String>,
    /// The UID and GID.
    pub(crate) user: u32,
}

/// The runs of the hook since the node became the holder. Dropping it kills a running one.
#[derive(Default)]
pub(super) struct HookRunner {
    running: Option<HookProcess>,
    next_run: Option<Instant>,
    pause: Duration,
    /// The error of the last run.
    pub(super) error: Option<io::Error>,
}

impl HookRunner {
    /// Starts a run that is due, or collects the result of the current one. It does not block.
    pub(super) fn poll(&mut self, config: &HookConfig) {
        let finished = match &mut self.running {
            Some(process) => process.try_finish(),
            None if self.next_run.is_some_and(|due| Instant::now() < due) => return,
            None => HookProcess::spawn(config).and_then(|process| self.running.insert(process).try_finish()),
        };
        if matches!(finished, Ok(false)) {
            return;
        }
        self.running = None;
        self.error = finished.err();
        let max = if self.error.is_some() { MAX_PAUSE_AFTER_FAILURE } else { MAX_PAUSE };
        self.pause = (self.pause * 2).clamp(MIN_PAUSE, max);
        self.next_run = Some(Instant::now() + self.pause);
    }
}

struct HookProcess {
    child: Child,
    started: Instant,
    stderr: Vec<u8>,
}

impl HookProcess {
    fn spawn(config: &HookConfig) -> io::Result<Self> {
        let (program, arguments) = config.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        command.args(arguments).env_clear().envs(&config.environment).current_dir("/");
        command.uid(config.user).gid(config.user).process_group(0).stderr(Stdio::piped());
        let child = command.spawn().map_err(|error| io::Error::other(format!("cannot execute {program}: {error}")))?;
        let process = Self { child, started: Instant::now(), stderr: Vec::new() };
        if let Some(pipe) = &process.child.stderr {
            rustix::io::ioctl_fionbio(pipe, true)?;
        }
        Ok(process)
    }

    /// Returns true if the command has succeeded, and false while it runs.
    fn try_finish(&mut self) -> io::Result<bool> {
        // The process is not reaped yet, so that its ID still names its group when that is killed.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(Pid::from_child(&self.child)), options)?;
        if let Some(pipe) = &mut self.child.stderr {
            // This fails with `WouldBlock` once the pipe is empty.
            let _ = pipe.take(MAX_READ).read_to_end(&mut self.stderr);
            self.stderr.drain(..self.stderr.len().saturating_sub(MAX_STDERR));
        }
        let reason = match status.map(|status| status.exit_status()) {
            None if self.started.elapsed() < TIMEOUT => return Ok(false),
            None => format!("timed out after {TIMEOUT:?}"),
            Some(Some(0)) => return Ok(true),
            Some(Some(code)) => format!("exit status {code}"),
            Some(None) => "killed by a signal".into(),
        };
        Err(io::Error::other(match String::from_utf8_lossy(&self.stderr).trim().lines().next_back() {
            Some(line) => format!("{reason}: {line}"),
            None => reason,
        }))
    }
}

impl Drop for HookProcess {
    fn drop(&mut self) {
        signal_pgid(Pid::from_child(&self.child), Signal::KILL);
        // This only reaps it.
        let _ = self.child.wait();
    }
}
