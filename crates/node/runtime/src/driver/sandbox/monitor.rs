use std::collections::BTreeMap;
use std::io::{self, PipeWriter};
use std::process::{Command, Stdio};

use rustix::fs::{Mode, fchmod};
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, getppid, set_child_subreaper, set_parent_process_death_signal,
};
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep_until};

use super::RunProgress;
use crate::console::Console;
use crate::context::Context as _;
use crate::data::ReplicaDir;
use crate::launch::{ExecError, Outcome};
use crate::process::signal_descendants;

/// The signals that tell a process to reload its config files.
const RELOAD_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::USR1, Signal::USR2, Signal::WINCH];

/// The process that represents a container or virtual machine, and is the ancestor of all its processes.
pub(crate) struct Monitor {
    pub(crate) console: Console,
    progress: RunProgress,
    /// The ends of the pipe that all children write to.
    output: Receiver,
    input: PipeWriter,
    /// The children that have exited, by PID.
    exited: BTreeMap<i32, WaitStatus>,
    children: unix::Signal,
    stop: unix::Signal,
    /// The parent-death signal, delivered when the supervisor exits.
    parent_death: unix::Signal,
    reloads: Vec<(Signal, unix::Signal)>,
}

/// The reason why [`Monitor::next`] has returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MonitorEvent {
    /// A child has exited, or there was output.
    Changed,
    /// The supervisor has requested a stop.
    Stop,
    /// The agent has changed a config file; forward this reload signal.
    Reload(Signal),
    /// The deadline has passed.
    Deadline,
}

/// Makes this process a monitor, and records the outcome that `run` returns. An error before that is a failed start.
///
/// `prepare` is called first, while the process has only one thread. It may give up the agent's privileges. `run` gets its result.
pub(crate) fn monitor_main<T>(
    dirs: &ReplicaDir,
    supervisor: &str,
    prepare: impl FnOnce() -> Result<T, ExecError>,
    run: impl AsyncFnOnce(&mut Monitor, T) -> io::Result<Outcome>,
) -> Result<(), ExecError> {
    let progress = RunProgress::open(dirs).map_err(ExecError::Sandbox)?;
    let prepared = prepare()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(ExecError::Sandbox)?;
    let watched = runtime.block_on(async {
        let mut monitor = Monitor::new(progress, supervisor)?;
        let outcome =
            run(&mut monitor, prepared).await.unwrap_or_else(|error| Outcome::Failed { message: error.to_string() });
        // The supervisor does this too, unless it is gone.
        signal_descendants(&[Signal::KILL]);
        monitor.drain_output();
        monitor.console.flush();
        monitor.progress.set_outcome(&outcome)
    });
    // A request to a guest may still block a thread.
    runtime.shutdown_background();
    watched.map_err(ExecError::Sandbox)
}

impl Monitor {
    fn new(progress: RunProgress, supervisor: &str) -> io::Result<Self> {
        let listen = |signal: Signal| unix::signal(SignalKind::from_raw(signal.as_raw()));
        let reloads =
            RELOAD_SIGNALS.into_iter().map(|signal| Ok((signal, listen(signal)?))).collect::<io::Result<_>>()?;
        let parent_death = listen(Signal::QUIT)?;
        // SIGKILL would leave the children running, and a singleton without its fence.
        set_parent_process_death_signal(Some(Signal::QUIT))?;
        if getppid().is_none_or(|pid| pid.as_raw_nonzero().to_string() != supervisor) {
            return Err(io::Error::other(ExecError::NoSupervisor));
        }
        set_child_subreaper(Some(getpid()))?;
        let (output, input) = io::pipe()?;
        // Programs may open /dev/stderr again after they have changed their user. Nobody else has a path to the pipe.
        fchmod(&input, Mode::from_raw_mode(0o666))?;
        Ok(Self {
            console: Console::new(io::stdout()),
            progress,
            output: Receiver::from_owned_fd(output.into())?,
            input,
            exited: BTreeMap::new(),
            children: listen(Signal::CHILD)?,
            stop: listen(Signal::TERM)?,
            parent_death,
            reloads,
        })
    }

    /// Starts a child whose output goes to the console.
    pub(crate) fn spawn(&self, command: &mut Command, input: Stdio) -> io::Result<Pid> {
        let child = command.stdin(input).stdout(self.input.try_clone()?).stderr(self.input.try_clone()?).spawn();
        Ok(Pid::from_child(&child.context(format_args!("start {}", command.get_program().display()))?))
    }

    /// Returns the status of a child, if it has exited. All of its output has then reached the console.
    pub(crate) fn status(&self, child: Pid) -> Option<WaitStatus> {
        self.exited.get(&child.as_raw_nonzero().get()).copied()
    }

    /// Like [`Self::status`], but forgets the child, so that a later one may have the same PID.
    pub(crate) fn take_status(&mut self, child: Pid) -> Option<WaitStatus> {
        self.exited.remove(&child.as_raw_nonzero().get())
    }

    /// Marks the workload as started.
    pub(crate) fn set_ready(&mut self) -> io::Result<()> {
        self.progress.set_ready()
    }

    /// Copies output and reaps children until the next event. It is cancel-safe.
    ///
    /// # Errors
    /// The supervisor is gone.
    pub(crate) async fn next(&mut self, deadline: Option<Instant>) -> io::Result<MonitorEvent> {
        let reloads = &mut self.reloads;
        let reload = std::future::poll_fn(|context| {
            let mut received = reloads
                .iter_mut()
                .filter_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            received.next().map_or(std::task::Poll::Pending, std::task::Poll::Ready)
        });
        tokio::select! {
            _ = self.parent_death.recv() => return Err(io::Error::other(ExecError::NoSupervisor)),
            _ = self.stop.recv() => return Ok(MonitorEvent::Stop),
            signal = reload => return Ok(MonitorEvent::Reload(signal)),
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                return Ok(MonitorEvent::Deadline);
            }
            _ = self.children.recv() => {
                while let Ok(Some((child, status))) = rustix::process::wait(WaitOptions::NOHANG) {
                    self.exited.insert(child.as_raw_nonzero().get(), status);
                }
                self.drain_output();
            }
            ready = self.output.readable() => {
                ready?;
                let mut buffer = [0; 64 << 10];
                if let Ok(length) = self.output.try_read(&mut buffer) {
                    self.console.write(&buffer[..length]);
                }
            }
        }
        Ok(MonitorEvent::Changed)
    }

    /// Drains the pipe's current content. A process that writes continuously cannot keep this busy.
    fn drain_output(&mut self) {
        let mut rest = vec![0; rustix::io::ioctl_fionread(&self.output).map_or(0, |length| length as usize)];
        if let Ok(length) = rustix::io::read(&self.output, &mut rest) {
            self.console.write(&rest[..length]);
        }
    }
}
