use std::io;

use icefield_cgroup::OrphanProcesses;
use icefield_spec::{StopTarget, Timestamp};
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus};
use rustix::time::{TimerfdClockId, TimerfdTimerFlags};
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{SignalKind, signal};

use super::fence::Fence;
use crate::data::{ReplicaDir, record};
use crate::launch::{LaunchSpec, StopRequest};
use crate::log::RotatingLog;
use crate::process::{Process, first_descendant, signal_descendants, signal_number, signal_process};
use crate::time::{Timer, Uptime, unix_time};

/// A running workload with its descendants. The calling process must be its parent and a child subreaper.
pub(super) struct RunningProgram<'a> {
    pub(super) pid: Pid,
    pub(super) process: &'a Process,
    pub(super) spec: &'a LaunchSpec,
    pub(super) dirs: &'a ReplicaDir,
    /// Its cgroups, which may contain more processes, such as health checks.
    pub(super) groups: &'a OrphanProcesses,
    /// The fencing deadline at which a singleton is killed unless its lease is renewed.
    pub(super) fence: Option<Fence>,
    pub(super) output: ProgramOutput,
    pub(super) signals: Signals,
}

/// The signals that a supervisor receives.
pub(super) struct Signals {
    /// SIGCHLD: a child has exited.
    children: tokio::signal::unix::Signal,
    /// The agent has left a [`StopRequest`].
    requests: tokio::signal::unix::Signal,
    /// Signals that are caught only because they would terminate the supervisor, and the workload with it.
    _ignored: Vec<tokio::signal::unix::Signal>,
}

/// The output of a program, and the log that it goes to.
pub(super) struct ProgramOutput {
    pub(super) pipe: Receiver,
    pub(super) log: RotatingLog,
    pub(super) is_open: bool,
}

/// The exit of the main process. Its descendants may still be running.
#[derive(Debug)]
pub(super) struct ProgramExit {
    pub(super) status: WaitStatus,
    pub(super) at: Timestamp,
    /// True if it was killed because the deadline of a singleton had passed.
    pub(super) fenced: bool,
    pub(super) out_of_memory: bool,
    /// The name of a process that it left behind, unless a stop was requested.
    pub(super) left: Option<String>,
}

/// The termination stages of a replica's processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// No stop was requested.
    Running,
    /// The processes have received the stop signal, and get SIGKILL at this time.
    Terminating(Uptime),
    Killed,
}

impl Signals {
    pub(super) fn receive() -> io::Result<Self> {
        let ignored = [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit()];
        let _ignored = ignored.into_iter().map(signal).collect::<io::Result<Vec<_>>>()?;
        Ok(Self { children: signal(SignalKind::child())?, requests: signal(SignalKind::terminate())?, _ignored })
    }
}

impl RunningProgram<'_> {
    /// Waits for the main process to exit, and then up to the grace period for its descendants. The caller must kill any that remain.
    ///
    /// If the main process exits by itself, the others get the stop signal.
    pub(super) async fn exited(&mut self) -> io::Result<ProgramExit> {
        let stop = self.spec.stop;
        let timer = Timer::new(TimerfdClockId::Boottime)?;
        let mut stage = Stage::Running;
        let mut fenced = false;
        let mut end = None;
        loop {
            let (status, is_childless) = reap(self.pid);
            if let Some(status) = status {
                let left = if stage == Stage::Running && !is_childless { first_descendant() } else { None };
                let out_of_memory = self.groups.was_oom_killed();
                end = Some(ProgramExit { status, at: unix_time(), fenced, out_of_memory, left });
                if stage == Stage::Running && !is_childless && stop.to == StopTarget::All {
                    signal_descendants(&[signal_number(stop.signal), Signal::CONT]);
                    stage = schedule_kill(&timer, Uptime::now() + self.spec.stop_grace)?;
                }
            }
            let is_expired = is_childless || stage == Stage::Killed || stop.to == StopTarget::Main;
            if let Some(end) = end.take_if(|_| is_expired) {
                return Ok(end);
            }
            let has_expired = tokio::select! {
                _ = self.signals.children.recv() => false,
                _ = self.signals.requests.recv() => {
                    if stage == Stage::Running && let Some(request) = self.stop_request() {
                        self.send_stop_signal();
                        stage = schedule_kill(&timer, request.kill_at)?;
                    }
                    false
                }
                ready = self.output.pipe.readable(), if self.output.is_open => {
                    ready?;
                    self.output.copy();
                    false
                }
                over = expired(self.fence.as_mut()), if stage != Stage::Killed => {
                    over?;
                    fenced = true;
                    true
                }
                fired = timer.fired() => {
                    fired?;
                    matches!(stage, Stage::Terminating(kill_at) if Uptime::now() >= kill_at)
                }
            };
            if has_expired {
                signal_descendants(&[Signal::KILL]);
                self.groups.kill();
                stage = Stage::Killed;
            }
        }
    }

    /// Returns the agent's request to stop this run, if there is one.
    fn stop_request(&self) -> Option<StopRequest> {
        let request = record::read_or_warn::<StopRequest>(&self.dirs.stop())?;
        Some(request).filter(|request| request.run == self.spec.run)
    }

    /// Sends the stop signal, followed by SIGCONT, because a stopped process does not handle other signals.
    fn send_stop_signal(&self) {
        let stop = self.spec.stop;
        let signals = [signal_number(stop.signal), Signal::CONT];
        match stop.to {
            StopTarget::All => signal_descendants(&signals),
            StopTarget::Main => signals.into_iter().for_each(|signal| signal_process(self.process, signal)),
        }
    }
}

impl ProgramOutput {
    /// Copies one chunk of the output to the log.
    fn copy(&mut self) {
        let mut buffer = [0; 64 << 10];
        match self.pipe.try_read(&mut buffer) {
            Ok(length) if length > 0 => self.log.write(&buffer[..length]),
            Err(error) if matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock) => {}
            _ => self.is_open = false,
        }
    }

    /// Copies all that is in the pipe after the program has exited.
    pub(super) fn drain_output(&mut self) {
        let mut buffer = [0; 64 << 10];
        // `try_read` would miss the final output if the runtime has not seen it arrive yet.
        while let Ok(length @ 1..) = rustix::io::retry_on_intr(|| rustix::io::read(&self.pipe, &mut buffer)) {
            self.log.write(&buffer[..length]);
        }
    }
}

/// Arms `timer` for the SIGKILL at the end of the grace period.
fn schedule_kill(timer: &Timer, at: Uptime) -> io::Result<Stage> {
    // Zero would disarm the timer.
    let at = at.max(Uptime::from_millis(1));
    timer.set(TimerfdTimerFlags::ABSTIME, at.timespec())?;
    Ok(Stage::Terminating(at))
}

/// Waits until the deadline of a singleton has passed; forever for other replicas.
async fn expired(fence: Option<&mut Fence>) -> io::Result<()> {
    match fence {
        Some(fence) => fence.expired().await,
        None => std::future::pending().await,
    }
}

/// Reaps all children that have exited. Returns the program's status if it is one of them, and true if no other children are left.
fn reap(program: Pid) -> (Option<WaitStatus>, bool) {
    let mut status = None;
    loop {
        match rustix::process::wait(WaitOptions::NOHANG) {
            Ok(Some((pid, exited))) if pid == program => status = Some(exited),
            Ok(Some(_)) => {}
            Ok(None) => return (status, false),
            // No children are left.
            Err(_) => return (status, true),
        }
    }
}
