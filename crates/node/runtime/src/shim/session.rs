use std::ffi::OsString;
use std::future::pending;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use icefield_cgroup::OrphanProcesses;
use rustix::process::{Signal, getpid, getppid, ioctl_tiocsctty, set_child_subreaper, setsid};
use tokio::io::unix::AsyncFd;
use tokio::signal::unix::{SignalKind, signal};

use super::supervise::kill_orphans;
use crate::data::{ReplicaDir, record};
use crate::launch::{EXIT_EXEC_FAILED, EXIT_INTERNAL_ERROR, ProcessRecord};
use crate::process::{pidfd, signal_descendants};
use crate::time::wait_at_most;

/// The grace period of a command.
const GRACE: Duration = Duration::from_secs(5);

/// The exit status of a command that was killed.
const KILLED: i32 = 128 + 9;

/// Supervises an `exec` command with the arguments `words` in the replica in `directory`. Returns its exit status.
///
/// Its descendants are terminated with it. The command is also terminated when the replica exits, when the parent with the PID `agent`
/// exits, or on SIGTERM or SIGHUP, which are forwarded.
pub(super) fn run(directory: &Path, agent: &str, words: &[OsString]) -> i32 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let status = runtime.and_then(|runtime| runtime.block_on(supervise(&ReplicaDir::new(directory), agent, words)));
    kill_orphans(&OrphanProcesses::new(&[]));
    status.unwrap_or_else(|error| {
        // There is nowhere else to report a failure.
        let _ = writeln!(io::stderr(), "{error}");
        EXIT_INTERNAL_ERROR
    })
}

async fn supervise(dirs: &ReplicaDir, agent: &str, words: &[OsString]) -> io::Result<i32> {
    let mut terminated = signal(SignalKind::terminate())?;
    let mut hung_up = signal(SignalKind::hangup())?;
    set_child_subreaper(Some(getpid()))?;
    let parent = watch(agent.parse().ok())?;
    // The PID may have been reused if the agent has already exited.
    if parent.is_none() || getppid().is_none_or(|pid| pid.as_raw_nonzero().to_string() != agent) {
        return Ok(EXIT_INTERNAL_ERROR);
    }
    let record = record::read::<ProcessRecord>(&dirs.process()).map_err(io::Error::other)?;
    let replica = record.map(|record| (record.process.clone(), record.process.pid()));
    let replica = match replica {
        Some((process, pid)) => {
            let ends = watch(Some(pid))?;
            if !process.is_alive() {
                return Ok(KILLED);
            }
            ends
        }
        None => None,
    };
    let mut child = Command::new(&words[0]).args(&words[1..]).spawn()?;
    let mut ends = std::pin::pin!(exited(watch(Some(child.id()))?));
    let asked = tokio::select! {
        () = &mut ends => {
            let status = child.wait()?;
            return Ok(status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(EXIT_INTERNAL_ERROR));
        }
        () = exited(replica) => return Ok(KILLED),
        () = exited(parent) => Signal::TERM,
        _ = terminated.recv() => Signal::TERM,
        _ = hung_up.recv() => Signal::HUP,
    };
    signal_descendants(&[asked, Signal::CONT]);
    wait_at_most(GRACE, ends).await;
    Ok(KILLED)
}

fn watch(pid: Option<u32>) -> io::Result<Option<AsyncFd<OwnedFd>>> {
    pid.map_or(Ok(None), pidfd)
}

/// Waits until a process has exited; forever if there is none.
async fn exited(process: Option<AsyncFd<OwnedFd>>) {
    match process {
        Some(process) => {
            // An error means that the runtime is shutting down.
            let _ = process.readable().await;
        }
        None => pending().await,
    }
}

/// Starts a new session with stdin as its controlling terminal, so that keys such as Ctrl-C send signals.
pub(super) fn take_terminal() -> Result<(), i32> {
    let taken = setsid().and_then(|_| ioctl_tiocsctty(io::stdin()));
    taken.map_err(|error| {
        // There is nowhere else to report a failure.
        let _ = writeln!(io::stderr(), "cannot use the terminal: {error}");
        EXIT_EXEC_FAILED
    })
}
