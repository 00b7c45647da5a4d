use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use procfs::process::Process;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::system::{Context as _, read_small, tail};

/// A process that outlives the command that started it. Its files are `NAME.process` and `NAME.log` in a directory.
#[derive(Debug, Clone)]
pub struct Detached {
    files: PathBuf,
}

/// Identifies a process safely despite PID reuse.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ProcessIdentity {
    pid: i32,
    /// The process start time, in clock ticks since boot.
    started: u64,
    boot: String,
}

impl ProcessIdentity {
    fn from_pid(pid: i32) -> Option<Self> {
        let stat = Process::new(pid).ok()?.stat().ok().filter(|stat| stat.state != 'Z')?;
        Some(Self { pid, started: stat.starttime, boot: procfs::sys::kernel::random::boot_id().ok()? })
    }
}

impl Detached {
    /// Returns a handle to the process `name` in a directory, whether or not it is running.
    pub fn new(directory: &Path, name: &str) -> Self {
        Self { files: directory.join(name) }
    }

    /// Returns its PID; `None` if it does not run.
    pub fn pid(&self) -> Option<i32> {
        let json = read_small(&self.files.with_added_extension("process"), 1 << 10).ok()??;
        let recorded: ProcessIdentity = serde_json::from_slice(&json).ok()?;
        (ProcessIdentity::from_pid(recorded.pid)? == recorded).then_some(recorded.pid)
    }

    /// Starts the process, unless it is running.
    ///
    /// # Errors
    /// The process cannot be started, or exited immediately.
    pub fn start(&self, command: &mut Command) -> io::Result<()> {
        if self.pid().is_some() {
            return Ok(());
        }
        let log = File::create(self.files.with_added_extension("log"))?;
        // A separate process group shields it from this terminal's SIGINT and SIGHUP.
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0).spawn();
        let child = child.context(format_args!("start {}", command.get_program().display()))?;
        let identity = ProcessIdentity::from_pid(Pid::from_child(&child).as_raw_nonzero().get());
        let identity = identity.ok_or_else(|| io::Error::other(self.log_tail()))?;
        icefield_fs::write_public(&self.files.with_added_extension("process"), &serde_json::to_vec(&identity)?)
    }

    /// Kills the process and waits for it to exit.
    ///
    /// # Errors
    /// The signal is not permitted, or the process does not exit.
    pub fn kill(&self) -> io::Result<()> {
        let Some(pid) = self.pid().and_then(Pid::from_raw) else { return Ok(()) };
        kill_process(pid, Signal::KILL).context(format_args!("kill process {}", pid.as_raw_nonzero()))?;
        let began = Instant::now();
        while self.pid().is_some() {
            if began.elapsed() > Duration::from_secs(30) {
                return Err(io::Error::other(format!(
                    "timed out waiting for process {} to exit",
                    pid.as_raw_nonzero()
                )));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Returns the tail of its log.
    pub fn log_tail(&self) -> String {
        File::open(self.files.with_added_extension("log")).and_then(|log| tail(&log, 2 << 10)).unwrap_or_default()
    }
}
