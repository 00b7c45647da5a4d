use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use icefield_cgroup::OrphanProcesses;
use rustix::fs::{Mode, fchmod};
use rustix::process::{Pid, WaitOptions, WaitStatus, getpid, set_child_subreaper, setsid};
use tokio::net::unix::pipe::Receiver;

use super::fence::Fence;
use super::running_program::{ProgramExit, ProgramOutput, RunningProgram, Signals};
use crate::data::ReplicaDir;
use crate::data::record::{self, Durability};
use crate::driver::sandbox::RunProgress;
use crate::launch::{EXIT_INTERNAL_ERROR, ExitRecord, LaunchSpec, Outcome, ProcessRecord};
use crate::log::RotatingLog;
use crate::process::{Process, RunLock, kill_descendants};
use crate::time::unix_time;

/// The line that a supervisor writes to its stdout when the program's process exists. After an error, it writes that instead.
pub const STARTED_LINE: &str = "started";

/// The time to wait for killed processes to exit. They only take longer if the kernel is stuck.
const ORPHAN_KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the replica in `directory` until it exits.
pub(super) fn run(directory: &Path, shim: &[OsString]) -> i32 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
    match runtime.and_then(|runtime| runtime.block_on(supervise(&ReplicaDir::new(directory), shim))) {
        Ok(()) => 0,
        Err(error) => {
            write_line(&error.to_string());
            EXIT_INTERNAL_ERROR
        }
    }
}

async fn supervise(dirs: &ReplicaDir, shim: &[OsString]) -> io::Result<()> {
    // A new session detaches this process from the agent's terminal. An error only means that it already has one.
    let _ = setsid();
    let fail = |message: String| io::Error::other(message);
    let Some(_lock) = RunLock::take(&dirs.lock())? else {
        return Err(fail("the replica's previous run has not exited yet".into()));
    };
    let spec: LaunchSpec = record::read(&dirs.run())
        .map_err(|error| fail(error.to_string()))?
        .ok_or_else(|| fail(format!("{} not found", dirs.run().display())))?;
    let mut volume_locks = Vec::new();
    for lock in &spec.locks {
        let in_use = || fail(format!("the replica's volumes are in use: another process holds {}", lock.display()));
        let taken = if spec.is_of_shared_volume(lock) { RunLock::take_shared(lock) } else { RunLock::take(lock) };
        volume_locks.push(taken?.ok_or_else(in_use)?);
    }
    set_child_subreaper(Some(getpid()))?;
    let signals = Signals::receive()?;
    let groups = OrphanProcesses::new(&spec.groups);
    let mut fence = spec.fence.map(|until| Fence::new(dirs.fence(), until)).transpose()?;
    if fence.as_mut().is_some_and(Fence::is_expired) {
        return Err(fail("cannot start a singleton: the node's lease has expired".into()));
    }
    let (pid, pipe) = spawn(dirs, shim)?;
    let process = Process::of(pid.as_raw_nonzero().get().unsigned_abs())?;
    let record = ProcessRecord { run: spec.run, process, started_at: unix_time() };
    record::write(&dirs.process(), &record, Durability::ThisBoot).map_err(|error| fail(error.to_string()))?;
    write_line(STARTED_LINE);

    let output = ProgramOutput { pipe, log: RotatingLog::new(dirs.log(), spec.log), is_open: true };
    let mut program =
        RunningProgram { pid, process: &record.process, spec: &spec, dirs, groups: &groups, fence, output, signals };
    let end = program.exited().await?;
    kill_orphans(&groups);
    program.output.drain_output();
    let at = end.at;
    let outcome = match std::fs::read_to_string(dirs.start_error()) {
        Ok(message) if !message.is_empty() => Outcome::NotStarted { message },
        _ if end.fenced => Outcome::Fenced,
        _ if let Some(outcome) = spec.sandbox.as_ref().and_then(|_| RunProgress::outcome(dirs)) => outcome,
        _ if end.out_of_memory && was_killed(end.status) => Outcome::OutOfMemory { limit: spec.max_memory() },
        _ => outcome(end),
    };
    let record = ExitRecord { run: spec.run, outcome, at };
    let keep = if spec.once { Durability::PowerLoss } else { Durability::ThisBoot };
    record::write(&dirs.exit(), &record, keep).map_err(|error| fail(error.to_string()))
}

/// Spawns the process that execs the workload, with one pipe for stdout and stderr.
fn spawn(dirs: &ReplicaDir, shim: &[OsString]) -> io::Result<(Pid, Receiver)> {
    let (output, input) = io::pipe()?;
    // Programs may open /dev/stderr again after they have changed their user. Nobody else has a path to the pipe.
    fchmod(&input, Mode::from_raw_mode(0o666))?;
    let child = Command::new(&shim[0])
        .args(&shim[1..])
        .arg("exec")
        .arg(dirs.root())
        .arg(std::process::id().to_string())
        .env_clear()
        .stdin(Stdio::null())
        .stdout(input.try_clone()?)
        .stderr(input)
        .spawn()?;
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("the child process has no PID"))?;
    Ok((pid, Receiver::from_owned_fd(output.into())?))
}

/// Kills everything that a program leaves behind, and waits until it is gone, so that its ports and files are free.
pub(super) fn kill_orphans(orphans: &OrphanProcesses) {
    let deadline = Instant::now() + ORPHAN_KILL_TIMEOUT;
    loop {
        let left = orphans.kill();
        // All orphaned descendants become children of this process, so without children nothing is left.
        let childless = is_childless();
        if (left == 0 && childless) || Instant::now() > deadline {
            return;
        }
        if !childless {
            kill_descendants();
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Reaps all children that have exited. Returns true if no others are left.
fn is_childless() -> bool {
    loop {
        match rustix::process::wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            Ok(None) => return false,
            // No children are left.
            Err(_) => return true,
        }
    }
}

/// True if the kernel may have sent SIGKILL. A shell exits with 137 if SIGKILL ended its child.
fn was_killed(status: WaitStatus) -> bool {
    status.terminating_signal() == Some(9) || status.exit_status() == Some(137)
}

fn outcome(end: ProgramExit) -> Outcome {
    match (end.status.exit_status(), end.status.terminating_signal()) {
        // The parent of a daemonizing process exits with success.
        (Some(0), _) => Outcome::Exited { code: 0, left: end.left },
        (Some(code), _) => Outcome::Exited { code, left: None },
        (None, Some(signal)) => Outcome::Signalled { signal },
        (None, None) => Outcome::Unknown { message: "terminated without an exit code or signal".into() },
    }
}

/// Writes a line to the agent, if it still listens.
fn write_line(line: &str) {
    let mut out = io::stdout().lock();
    let _ = writeln!(out, "{}", line.replace('\n', " ")).and_then(|()| out.flush());
}
