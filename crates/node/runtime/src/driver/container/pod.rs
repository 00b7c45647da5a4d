//! Starts, signals and reaps the containers of one run.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::task::Poll;

use icefield_cgroup::{cgroups_with_descendants, max_tasks, oom_kills, path_for_runtime, prepare_for_runtime};
use icefield_spec::{Bytes, StopTarget};
use rustix::process::{Pid, Signal, pidfd_send_signal};
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

use super::INIT_PROCESS_FILE;
use super::environment::{ContainerVariables, env_file_path, fill_in_secrets};
use super::hook::NetworkSetup;
use super::one_off::{OneOffSpec, RunRecord};
use super::spec::{ContainerRun, ContainerSpec};
use super::streams::ContainerStreams;
use crate::context::Context as _;
use crate::data::ReplicaDir;
use crate::data::record::{self, Durability};
use crate::driver::sandbox::{Monitor, MonitorEvent, Podman, delete};
use crate::launch::{LaunchSpec, Outcome, SecretValues};
use crate::process::{Process, pidfd, signal_descendants_of, signal_number};

/// The PID files of `conmon` and of the init process of the container that was started last, in the replica's directory.
const PID_DIR: &str = "pids";
const CONMON_PID: &str = "pids/conmon";
const INIT_PID: &str = "pids/init";

/// `SIGRTMIN+3` of glibc, on which systemd stops all units and exits.
#[expect(unsafe_code, reason = "rustix has no constants for real-time signals")]
// SAFETY: the number is valid, no C library reserves it, and it is only sent to other processes.
const SYSTEMD_HALT_SIGNAL: Signal = unsafe { Signal::from_raw_unchecked(37) };

/// The running containers of a replica, and their network. The working directory must be the replica's.
pub(super) struct Pod<'a> {
    pub(super) monitor: &'a mut Monitor,
    pub(super) spec: &'a LaunchSpec,
    pub(super) settings: &'a ContainerSpec,
    /// True once the supervisor has requested a stop.
    pub(super) is_stopping: bool,
    /// True if the last start failed because the container's command is missing or not executable.
    pub(super) is_unexecutable: bool,
    dirs: &'a ReplicaDir,
    network: Option<NetworkSetup<'a>>,
    variables: ContainerVariables<'a>,
    /// The containers whose exit has not been taken yet, by name.
    running: BTreeMap<String, RunningContainer>,
}

struct RunningContainer {
    conmon: Pid,
    /// The pidfd of its init process, until that exits.
    init: Option<AsyncFd<OwnedFd>>,
    streams: ContainerStreams,
    /// The number of OOM kills in the replica before this container started.
    oom_kills_before: u64,
    out_of_memory: bool,
}

/// The end of one container.
pub(super) struct ContainerExit {
    pub(super) outcome: Outcome,
    /// The last line of its output, which usually says why it has failed.
    pub(super) last_line: String,
}

impl<'a> Pod<'a> {
    pub(super) fn new(
        monitor: &'a mut Monitor,
        spec: &'a LaunchSpec,
        dirs: &'a ReplicaDir,
        settings: &'a ContainerSpec,
        secrets: SecretValues,
    ) -> io::Result<Self> {
        let network = settings.network.as_ref().map(|network| NetworkSetup::new(network, spec, dirs)).transpose()?;
        let variables = ContainerVariables::new(spec, settings, secrets);
        prepare_for_runtime(&spec.groups);
        let running = BTreeMap::new();
        Ok(Self {
            monitor,
            spec,
            settings,
            is_stopping: false,
            is_unexecutable: false,
            dirs,
            network,
            variables,
            running,
        })
    }

    /// Starts a container, and waits until its program runs. A stop request does not interrupt Podman, which would leave more to clean up.
    pub(super) async fn start(&mut self, container: &ContainerRun) -> io::Result<()> {
        let Err(error) = self.run_podman(container).await else { return Ok(()) };
        // Docker creates a missing working directory. Podman leaves that to the OCI runtime only for a path within a mount.
        let workdir = container.options.iter().rev().find_map(|option| option.strip_prefix("--workdir="));
        if let Some(workdir) = workdir
            && error.to_string().contains(&format!("workdir {workdir:?} does not exist"))
        {
            let mut again = container.clone();
            again.options.push(format!("--workdir=/proc/self/root{workdir}"));
            return self.run_podman(&again).await.map_err(|_| error);
        }
        Err(error)
    }

    async fn run_podman(&mut self, container: &ContainerRun) -> io::Result<()> {
        // A kill or a power cut can leave runc's temporary PID file, with which it refuses to start.
        delete(PID_DIR.as_ref())?;
        fs::create_dir(PID_DIR).context("create the directory for PID files")?;
        self.is_unexecutable = false;
        let oom_kills_before = count_oom_kills(self.spec);
        let command = self.command(container)?;
        let mut streams = ContainerStreams::default();
        let secrets = self.variables.secrets_of(container);
        let image =
            container.image.iter().map(|word| fill_in_secrets(word, |name| secrets.get(name).map(String::as_str)));
        let podman = streams.spawn(
            self.monitor,
            self.dirs,
            command,
            &ContainerRun { image: image.collect(), ..container.clone() },
        )?;
        let deadline = Instant::now() + Podman::TIMEOUT;
        let status = loop {
            if let Some(status) = self.monitor.take_status(podman) {
                break status;
            }
            if Instant::now() >= deadline {
                return Err(io::Error::other("timed out after two minutes waiting for Podman to start the container"));
            }
            self.next_event(Some(deadline)).await?;
        };
        delete(&env_file_path(self.settings))?;
        match status.exit_status() {
            Some(0) => {}
            Some(code) => {
                let line = streams.finish(self.monitor);
                // Podman has a shell's exit codes, but also for other files that the runtime lacks, which may yet appear.
                self.is_unexecutable =
                    matches!(code, 126 | 127) && (line.contains("exec: ") || line.contains("executable"));
                return Err(io::Error::other(reason(&line)));
            }
            None => return Err(io::Error::other("Podman was killed while it started the container")),
        }
        let conmon = read_pid(CONMON_PID)?;
        let init = open_init_process(conmon)?;
        if let Some((_, process)) = &init
            && container.name == self.settings.main.name
        {
            record::write(INIT_PROCESS_FILE.as_ref(), process, Durability::ThisBoot).map_err(io::Error::other)?;
        }
        let init = init.map(|(pidfd, _)| pidfd);
        let out_of_memory = count_oom_kills(self.spec) > oom_kills_before;
        let running = RunningContainer { conmon, init, streams, oom_kills_before, out_of_memory };
        self.running.insert(container.name.clone(), running);
        Ok(())
    }

    /// Returns the `podman run` of a container, without its streams and its image.
    fn command(&mut self, container: &ContainerRun) -> io::Result<Command> {
        let mut command = self.settings.podman.command();
        if let Some(network) = self.network.as_ref().filter(|_| container.name == self.settings.first().name) {
            network.add_global_options(&mut command);
        }
        command.args(["run", "--detach", "--name", &container.name]);
        command.arg("--conmon-pidfile").arg(self.dirs.root().join(CONMON_PID));
        command.arg("--pidfile").arg(self.dirs.root().join(INIT_PID));
        command.args(self.options(container, &env_file_path(self.settings))?);
        Ok(command)
    }

    /// Returns the options of a container that do not depend on who starts it. Its variables are written to `env_file`.
    fn options(&mut self, container: &ContainerRun, env_file: &Path) -> io::Result<Vec<String>> {
        const FIXED: [&str; 6] = [
            "--rm",
            "--no-healthcheck",
            "--http-proxy=false",
            "--systemd=false",
            "--sdnotify=ignore",
            "--passwd=false",
        ];
        let first = &self.settings.first().name;
        let network = match &self.network {
            Some(network) if container.name == *first => network.options(),
            Some(network) => {
                network.file_options().into_iter().chain([format!("--network=container:{first}")]).collect()
            }
            None => vec!["--network=host".to_owned()],
        };
        let limits = limit_options(&self.spec.groups, self.spec.max_memory());
        let variables = self.variables.options(container, env_file)?;
        Ok([FIXED.map(str::to_owned).into(), network, limits, container.options.clone(), variables].concat())
    }

    /// Writes the [`RunRecord`], if the run can have one-off containers.
    pub(super) fn record(&mut self) -> io::Result<()> {
        let Some(OneOffSpec { run, .. }) = &self.settings.one_off else { return Ok(()) };
        let [_, env_file] = RunRecord::paths(self.settings);
        RunRecord { options: self.options(run, &env_file)?, secrets: self.variables.secrets_of(run) }
            .write(self.settings)
    }

    /// Handles the next event, or waits until `deadline`.
    ///
    /// # Errors
    /// The supervisor, the network or the pause container is gone.
    pub(super) async fn next_event(&mut self, deadline: Option<Instant>) -> io::Result<()> {
        let first = self.running.get(&self.settings.first().name);
        if first.is_some_and(|first| first.init.is_some()) {
            self.network.iter().try_for_each(|network| network.check(self.monitor))?;
        } else if first.is_some() && self.running.len() > 1 {
            return Err(io::Error::other(
                "the pause container has exited; sidecars and init steps need catatonit 0.1.7",
            ));
        }
        tokio::select! {
            event = self.monitor.next(deadline) => match event? {
                MonitorEvent::Stop => self.is_stopping = true,
                MonitorEvent::Reload(signal) => self.signal(&self.settings.main, signal),
                MonitorEvent::Changed | MonitorEvent::Deadline => {}
            },
            hook = NetworkSetup::accept_hook(self.network.as_ref()) => {
                if let Some(network) = &mut self.network {
                    network.connect(hook?, self.settings)?;
                }
            }
            () = observe_exit(&mut self.running, self.spec) => {}
        }
        Ok(())
    }

    /// True if `container` was started, and [`Self::take_exit`] has not returned its exit.
    pub(super) fn is_running(&self, container: &ContainerRun) -> bool {
        self.running.contains_key(&container.name)
    }

    /// Returns the exit of a container, once. By then, `conmon` has had Podman remove the container.
    ///
    /// # Errors
    /// `conmon` was killed.
    pub(super) fn take_exit(&mut self, container: &ContainerRun) -> io::Result<Option<ContainerExit>> {
        /// The exit status of conmon after the container got SIGKILL. Almost no other signal kills PID 1 of a namespace.
        const KILLED: i32 = 128 + 9;
        let status = self.running.get(&container.name).and_then(|running| self.monitor.take_status(running.conmon));
        let Some(status) = status else { return Ok(None) };
        let Some(exited) = self.running.remove(&container.name) else { return Ok(None) };
        let out_of_memory = exited.out_of_memory || count_oom_kills(self.spec) > exited.oom_kills_before;
        let has_systemd = self.settings.systemd_user.is_some();
        let last_line = exited.streams.finish(self.monitor);
        let outcome = match status.exit_status() {
            // With `init`, Podman's start succeeds, and this message does not name the program.
            Some(1) if let Some((_, cause)) = last_line.split_once("): failed to exec pid1: ") => {
                let program = container.options.iter().find_map(|option| option.strip_prefix("--entrypoint="));
                let program = program.unwrap_or_default().trim_matches(['[', ']']);
                Outcome::NotStarted { message: format!("cannot run {program} in the container: {}", cause.trim_end()) }
            }
            // The kernel reports a reboot or a halt of a PID namespace as SIGHUP or SIGINT.
            Some(129 | 130) if has_systemd => Outcome::Exited { code: 0, left: None },
            // systemd outlives the unit that the kernel has killed.
            Some(code @ 1..) if out_of_memory && (code == KILLED || has_systemd) => {
                Outcome::OutOfMemory { limit: self.spec.max_memory() }
            }
            Some(KILLED) => Outcome::Signalled { signal: 9 },
            Some(code) => Outcome::Exited { code, left: None },
            None => return Err(io::Error::other("Podman's conmon was killed, and the container with it")),
        };
        Ok(Some(ContainerExit { outcome, last_line }))
    }

    /// Sends a container its stop signal.
    pub(super) fn request_stop(&self, container: &ContainerRun) {
        let Some(running) = self.running.get(&container.name) else { return };
        if self.settings.systemd_user.is_some() {
            return self.signal(container, SYSTEMD_HALT_SIGNAL);
        }
        let signals = [signal_number(container.stop.signal), Signal::CONT];
        match container.stop.to {
            StopTarget::Main => signals.into_iter().for_each(|signal| self.signal(container, signal)),
            StopTarget::All => signal_descendants_of(running.conmon, &signals),
        }
    }

    /// Signals the init process of a container, if it runs.
    pub(super) fn signal(&self, container: &ContainerRun, signal: Signal) {
        if let Some(init) = self.running.get(&container.name).and_then(|running| running.init.as_ref()) {
            // It may have just exited.
            let _ = pidfd_send_signal(init.get_ref(), signal);
        }
    }
}

/// Waits until the init process of a container exits, and notes whether it ran out of memory. In cgroup v1, that count is in the
/// container's own group, which Podman is about to remove.
async fn observe_exit(running: &mut BTreeMap<String, RunningContainer>, spec: &LaunchSpec) {
    let exited = std::future::poll_fn(|context| {
        for container in running.values_mut() {
            if container.init.take_if(|init| init.poll_read_ready(context).is_ready()).is_some() {
                container.out_of_memory |= count_oom_kills(spec) > container.oom_kills_before;
                return Poll::Ready(());
            }
        }
        Poll::Pending
    });
    exited.await;
}

fn count_oom_kills(spec: &LaunchSpec) -> u64 {
    oom_kills(&cgroups_with_descendants(&spec.groups))
}

/// Extracts the user-relevant part of a Podman error.
pub(super) fn reason(line: &str) -> String {
    let line = line.trim_start_matches("Error: ");
    let line = line.rsplit_once("unable to start container process: ").map_or(line, |(_, cause)| cause);
    let line = line.trim_start_matches("error during container init: ");
    let line = line.split_once(": OCI runtime attempted").map_or(line, |(cause, _)| cause);
    format!("cannot start the container: {}", line.trim_start_matches("exec: "))
}

pub(super) fn limit_options(groups: &[PathBuf], memory: Option<Bytes>) -> Vec<String> {
    // Podman has a default limit, and crun fails on it in a cgroup without controllers, such as in many LXC guests.
    let Some(parent) = path_for_runtime(groups) else { return vec!["--pids-limit=0".to_owned()] };
    // The replica's cgroup includes overhead for Podman, so the container's own cgroup needs the limit.
    let mut options = vec!["--cgroups=no-conmon".to_owned(), format!("--cgroup-parent={}", parent.display())];
    options.extend(memory.map(|limit| format!("--memory={}", limit.get())));
    options.extend(max_tasks().map(|tasks| format!("--pids-limit={tasks}")));
    options
}

fn read_pid(file: &str) -> io::Result<Pid> {
    let number = fs::read_to_string(file).context(format_args!("read {file}"))?.trim().parse().ok();
    number.and_then(Pid::from_raw).ok_or_else(|| io::Error::other(format!("Podman wrote no PID to {file}")))
}

/// Opens a pidfd for the container's init process. Returns `None` if it has already exited.
fn open_init_process(conmon: Pid) -> io::Result<Option<(AsyncFd<OwnedFd>, Process)>> {
    let pid = read_pid(INIT_PID)?.as_raw_nonzero().get().unsigned_abs();
    let (Some(opened), Ok(process)) = (pidfd(pid)?, Process::of(pid)) else { return Ok(None) };
    // The PID may have been reused.
    if crate::process::pid_with_ancestors(pid).get(1) != Some(&conmon.as_raw_nonzero().get().unsigned_abs()) {
        return Ok(None);
    }
    Ok(Some((opened, process)))
}
