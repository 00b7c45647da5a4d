use std::ffi::OsString;
use std::io::{self};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use icefield_cgroup::OrphanProcesses;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, getpid, pidfd_open, set_child_subreaper};

use super::supervise::kill_orphans;
use crate::launch::{EXIT_INTERNAL_ERROR, fail};

/// Runs a command outside any replica with a timeout of `limit` milliseconds; see [`run_until`]. `user` is its UID and GID, or empty to
/// inherit them.
pub(super) fn run(limit: &str, user: &str, program: &OsString, arguments: &[OsString]) -> i32 {
    let Some(deadline) = deadline(limit) else { return EXIT_INTERNAL_ERROR };
    let mut command = Command::new(program);
    if !user.is_empty() {
        let Ok(user) = user.parse() else { return EXIT_INTERNAL_ERROR };
        command.uid(user).gid(user);
    }
    run_until(command.args(arguments), deadline)
}

/// Parses a timeout in milliseconds into a deadline.
pub(super) fn deadline(limit: &str) -> Option<Instant> {
    Instant::now().checked_add(Duration::from_millis(limit.parse().ok()?))
}

/// Runs `command` and returns its exit status.
///
/// When it exits, or at `deadline`, all of its descendants are killed. This process is their subreaper, so none can escape into another
/// session or process group.
pub(super) fn run_until(command: &mut Command, deadline: Instant) -> i32 {
    if let Err(error) = set_child_subreaper(Some(getpid())) {
        return fail(&error);
    }
    // A script that cleans up with `kill 0` must not hit this process.
    let mut child = match command.process_group(0).spawn() {
        Ok(child) => child,
        Err(error) => return fail(&format!("cannot execute {}: {error}", command.get_program().display())),
    };
    let exited = wait(&child, deadline);
    let status = if exited.is_ok() { child.try_wait() } else { Ok(None) };
    kill_orphans(&OrphanProcesses::new(&[]));
    match status {
        Ok(Some(status)) => status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(EXIT_INTERNAL_ERROR),
        // The agent detects the timeout itself.
        _ => EXIT_INTERNAL_ERROR,
    }
}

/// Waits until `child` exits, or until `deadline`.
fn wait(child: &Child, deadline: Instant) -> io::Result<()> {
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("the child process has no PID"))?;
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let left = Timespec::try_from(left).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&left)) {
            Err(rustix::io::Errno::INTR) => {}
            done => return Ok(done.map(drop)?),
        }
    }
}
