use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use icefield_cgroup::{cgroups_with_descendants, max_tasks, oom_kills, path_for_runtime, prepare_for_runtime};
use icefield_spec::{Stop, StopTarget};
use rustix::mount::{MountPropagationFlags, mount_bind_recursive, mount_change};
use rustix::process::{Pid, Signal, WaitStatus, pidfd_send_signal, setpriority_process};
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::hook::NetworkSetup;
use super::spec::ContainerSpec;
use super::terminal::ConsoleTerminal;
use super::{ADDRESS_FILE, CONTAINER_MARKER_FILE, INIT_PROCESS_FILE, SECRETS_MARKER_FILE};
use crate::context::Context as _;
use crate::data::ReplicaDir;
use crate::data::record::{self, Durability};
use crate::driver::sandbox::{Monitor, MonitorEvent, Podman, delete, run_tool, run_tool_with_stdout};
use crate::launch::{LaunchSpec, Outcome, SecretValues};
use crate::process::{Process, pidfd, signal_descendants_of, signal_number};

/// The PID files of `conmon` and of the container's init process, in the replica's directory.
const CONMON_PID: &str = "conmon.pid";
const INIT_PID: &str = "container.pid";

/// The maximum length of a value in an env file, in bytes.
const MAX_LINE_LENGTH: usize = 60_000;

/// `SIGRTMIN+3` of glibc, on which systemd stops all units and exits.
#[expect(unsafe_code, reason = "rustix has no constants for real-time signals")]
// SAFETY: the number is valid, no C library reserves it, and it is only sent to other processes.
const SYSTEMD_HALT_SIGNAL: Signal = unsafe { Signal::from_raw_unchecked(37) };

/// Runs a container until it exits.
pub(super) async fn run(
    monitor: &mut Monitor,
    spec: &LaunchSpec,
    dirs: &ReplicaDir,
    container: ContainerSpec,
    secrets: SecretValues,
) -> io::Result<Outcome> {
    // The paths of sockets must be short.
    std::env::set_current_dir(dirs.root())?;
    [ADDRESS_FILE, CONMON_PID, INIT_PID, INIT_PROCESS_FILE].iter().try_for_each(|file| delete(file.as_ref()))?;
    if container.nice > 0 {
        // This can fail if the agent itself runs with a higher nice value.
        let _ = setpriority_process(None, container.nice.into());
    }
    let mut network = container.network.as_ref().map(|network| NetworkSetup::new(network, spec, dirs)).transpose()?;
    if network.as_ref().is_some_and(NetworkSetup::is_bridged) {
        share_network_namespaces().context("make /run/netns a shared mount")?;
    }
    let mut command = container.podman.command();
    network.iter().for_each(|network| network.add_global_options(&mut command));
    command.args(["run", "--detach", "--rm", "--log-driver=passthrough", "--no-healthcheck", "--http-proxy=false"]);
    command.args(["--systemd=false", "--sdnotify=ignore", "--passwd=false", "--name", &container.name]);
    command.arg("--conmon-pidfile").arg(dirs.root().join(CONMON_PID)).arg("--pidfile").arg(dirs.root().join(INIT_PID));
    command.args(network.as_ref().map_or_else(|| vec!["--network=host".into()], NetworkSetup::options));
    prepare_for_runtime(&spec.groups);
    command.args(limit_options(spec));
    add_variables(&mut command, &container, spec, secrets)?;
    let terminal =
        container.systemd_user.map(ConsoleTerminal::open).transpose().context("open the container's console")?;
    command.args(terminal.iter().map(|terminal| format!("--volume={}:/dev/console:dev", terminal.path)));
    command.args(&container.options).args(&container.image);

    fs::write(CONTAINER_MARKER_FILE, &container.name)?;
    let podman = monitor.spawn(&mut command, Stdio::null())?;
    let is_stopped = await_start(monitor, podman, network.as_mut(), &container).await?;
    delete(&env_file_path(&container.podman, &container.name))?;
    if network.as_ref().is_some_and(NetworkSetup::is_bridged) {
        pin_bridge_address(&container.podman);
    }
    let conmon = read_pid(CONMON_PID)?;
    let first = open_init_process(conmon)?;
    // Podman forgets a container that has exited.
    if network.as_ref().is_some_and(NetworkSetup::is_bridged)
        && let Err(error) = record_address(&container)
        && open_init_process(conmon)?.is_some()
    {
        return Err(error);
    }
    monitor.set_ready()?;
    let mut running = RunningContainer {
        conmon,
        first,
        network: network.and_then(|network| network.process()),
        stop: container.stop,
        has_systemd: terminal.is_some(),
        stop_retry_at: None,
    };
    if is_stopped {
        running.stop();
    }
    let outcome = running.wait_for_exit(monitor, spec).await;
    if let Some(terminal) = terminal {
        terminal.drain();
    }
    outcome
}

/// Does what `ip netns add` does first. Podman does it too late for a container with a user namespace. Unless all mounts are
/// shared, as under systemd, it then cannot tear down the network, and the old port forwards hide those of the next container.
fn share_network_namespaces() -> io::Result<()> {
    const DIRECTORY: &str = "/run/netns";
    fs::create_dir_all(DIRECTORY)?;
    let lock = File::open(DIRECTORY)?;
    lock.lock()?;
    let share = || mount_change(DIRECTORY, MountPropagationFlags::SHARED | MountPropagationFlags::REC);
    Ok(share().or_else(|_| mount_bind_recursive(DIRECTORY, DIRECTORY).and_then(|()| share()))?)
}

/// Keeps the MAC address of Podman's bridge. By default it is the lowest one of its ports, so each start of a container could cut
/// off the others until their ARP entries expire.
fn pin_bridge_address(podman: &Podman) {
    const SCRIPT: &str = "set -- $(ip -brief link show podman0); ip link set podman0 address $3";
    // The bridge is gone if its only container has already exited.
    let _ = run_tool(Command::new("/bin/sh").args(["-c", SCRIPT]).env("PATH", &podman.path), Duration::from_secs(10));
}

/// Waits until Podman has started the container. Returns true if the container was asked to stop meanwhile.
async fn await_start(
    monitor: &mut Monitor,
    child: Pid,
    mut network: Option<&mut NetworkSetup<'_>>,
    container: &ContainerSpec,
) -> io::Result<bool> {
    let deadline = Instant::now() + Podman::TIMEOUT;
    let mut is_stopped = false;
    let status = loop {
        if let Some(status) = monitor.status(child) {
            break status;
        }
        tokio::select! {
            event = monitor.next(Some(deadline)) => match event? {
                MonitorEvent::Deadline => return Err(io::Error::other("timed out after two minutes waiting for Podman to start the container")),
                // Interrupting Podman would leave more to clean up.
                MonitorEvent::Stop => is_stopped = true,
                MonitorEvent::Changed | MonitorEvent::Reload(_) => {}
            },
            hook = NetworkSetup::accept_hook(network.as_deref()) => {
                if let Some(network) = &mut network {
                    network.connect(hook?, container).await?;
                }
            }
        }
    };
    match status.exit_status() {
        Some(0) => Ok(is_stopped),
        Some(_) => Err(io::Error::other(reason(&monitor.console.last_line()))),
        None => Err(io::Error::other("Podman was killed while it started the container")),
    }
}

/// Extracts the user-relevant part of a Podman error.
fn reason(line: &str) -> String {
    let line = line.trim_start_matches("Error: ");
    let line = line.rsplit_once("unable to start container process: ").map_or(line, |(_, cause)| cause);
    let line = line.trim_start_matches("error during container init: ");
    let line = line.split_once(": OCI runtime attempted").map_or(line, |(cause, _)| cause);
    format!("cannot start the container: {}", line.trim_start_matches("exec: "))
}

fn limit_options(spec: &LaunchSpec) -> Vec<String> {
    let Some(parent) = path_for_runtime(&spec.groups) else { return Vec::new() };
    // The replica's cgroup includes overhead for Podman, so the container's own cgroup needs the limit.
    let mut options = vec!["--cgroups=no-conmon".to_owned(), format!("--cgroup-parent={}", parent.display())];
    options.push(format!("--memory={}", spec.memory.get()));
    options.extend(max_tasks().map(|tasks| format!("--pids-limit={tasks}")));
    options
}

/// Returns the tmpfs file from which Podman reads the variables of the container `name`.
pub(super) fn env_file_path(podman: &Podman, name: &str) -> PathBuf {
    podman.memory.join(format!("{name}.env"))
}

/// Sets the container's environment. The variables must be neither on Podman's command line, which is world-readable, nor in its
/// environment, where they would affect Podman itself.
fn add_variables(
    command: &mut Command,
    container: &ContainerSpec,
    spec: &LaunchSpec,
    secrets: SecretValues,
) -> io::Result<()> {
    let path = env_file_path(&container.podman, &container.name);
    let write = |text: &str| {
        let mut file = File::options().create(true).truncate(true).write(true).mode(0o600).open(&path)?;
        file.write_all(text.as_bytes())
    };
    let plain = spec.program.environment.iter().map(|(name, value)| (name, value.as_str()));
    let mut lines = Zeroizing::new(String::new());
    let mut stored = String::new();
    for (number, (name, value)) in plain.chain(secrets.iter().map(|(name, value)| (name, value.as_str()))).enumerate() {
        if value.len() <= MAX_LINE_LENGTH && !value.contains(['\n', '\r']) {
            lines.extend([name.as_str(), "=", value, "\n"]);
            continue;
        }
        // An env file cannot hold this value, but a Podman secret can.
        let secret = format!("run-{}-{number}", spec.run);
        stored.extend([secret.as_str(), "\n"]);
        fs::write(SECRETS_MARKER_FILE, &stored)?;
        write(value)?;
        let created =
            run_tool(container.podman.command().args(["secret", "create", &secret]).arg(&path), Podman::TIMEOUT);
        created.context(format_args!("set the environment variable {name}"))?;
        command.arg(format!("--secret={secret},type=env,target={name}"));
    }
    write(&lines)?;
    command.arg("--env-file").arg(path);
    Ok(())
}

/// Records the address that Podman has assigned. The container itself could claim any, in a nested network namespace.
fn record_address(container: &ContainerSpec) -> io::Result<()> {
    let mut inspect = container.podman.command();
    inspect.args([
        "container",
        "inspect",
        "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}",
        &container.name,
    ]);
    let draft = format!("{ADDRESS_FILE}.new");
    run_tool_with_stdout(&mut inspect, File::create(&draft)?, Podman::TIMEOUT)
        .context("find the container's address")?;
    fs::rename(draft, ADDRESS_FILE)
}

fn read_pid(file: &str) -> io::Result<Pid> {
    let number = fs::read_to_string(file).context(format_args!("read {file}"))?.trim().parse().ok();
    number.and_then(Pid::from_raw).ok_or_else(|| io::Error::other(format!("Podman wrote no PID to {file}")))
}

/// Opens a pidfd for the container's init process, and records it. Returns `None` if it has already exited.
fn open_init_process(conmon: Pid) -> io::Result<Option<AsyncFd<OwnedFd>>> {
    let pid = read_pid(INIT_PID)?.as_raw_nonzero().get().unsigned_abs();
    let (Some(opened), Ok(process)) = (pidfd(pid)?, Process::of(pid)) else { return Ok(None) };
    // The PID may have been reused.
    if crate::process::pid_with_ancestors(pid).get(1) != Some(&conmon.as_raw_nonzero().get().unsigned_abs()) {
        return Ok(None);
    }
    record::write(INIT_PROCESS_FILE.as_ref(), &process, Durability::ThisBoot).map_err(io::Error::other)?;
    Ok(Some(opened))
}

struct RunningContainer {
    conmon: Pid,
    first: Option<AsyncFd<OwnedFd>>,
    /// The slirp4netns process, if any.
    network: Option<Pid>,
    stop: Stop,
    has_systemd: bool,
    /// The time to resend the stop signal.
    stop_retry_at: Option<Instant>,
}

impl RunningContainer {
    async fn wait_for_exit(mut self, monitor: &mut Monitor, spec: &LaunchSpec) -> io::Result<Outcome> {
        let was_oom_killed = || oom_kills(&cgroups_with_descendants(&spec.groups)) > 0;
        let mut out_of_memory = was_oom_killed();
        let status = loop {
            if let Some(status) = monitor.status(self.conmon) {
                break status;
            }
            if self.first.is_some() && self.network.is_some_and(|network| monitor.status(network).is_some()) {
                return Err(io::Error::other("slirp4netns, which provides its network, has exited"));
            }
            tokio::select! {
                event = monitor.next(self.stop_retry_at) => match event? {
                    MonitorEvent::Stop | MonitorEvent::Deadline => self.stop(),
                    MonitorEvent::Reload(signal) => self.signal(signal),
                    MonitorEvent::Changed => {}
                },
                () = exited(self.first.as_ref()) => {
                    // In cgroup v1, the count is in the container's own group, which Podman is about to remove.
                    out_of_memory = was_oom_killed();
                    self.first = None;
                }
            }
        };
        out_of_memory |= was_oom_killed();
        let outcome = match outcome(status, out_of_memory, spec)? {
            // The kernel reports a reboot or a halt of a PID namespace as SIGHUP or SIGINT.
            Outcome::Exited { code: 129 | 130, left } if self.has_systemd => Outcome::Exited { code: 0, left },
            // systemd outlives the unit that the kernel has killed.
            Outcome::Exited { code: 1.., .. } if self.has_systemd && out_of_memory => {
                Outcome::OutOfMemory { limit: spec.memory }
            }
            outcome => outcome,
        };
        // conmon has had Podman remove the container.
        fs::remove_file(CONTAINER_MARKER_FILE)?;
        Ok(outcome)
    }

    fn stop(&mut self) {
        if self.has_systemd {
            // The signal is lost while the activation script runs.
            self.stop_retry_at = Some(Instant::now() + Duration::from_secs(5));
            return self.signal(SYSTEMD_HALT_SIGNAL);
        }
        let signal = signal_number(self.stop.signal);
        match self.stop.to {
            StopTarget::Main => [signal, Signal::CONT].into_iter().for_each(|signal| self.signal(signal)),
            StopTarget::All => signal_descendants_of(self.conmon, &[signal, Signal::CONT]),
        }
    }

    fn signal(&self, signal: Signal) {
        if let Some(first) = &self.first {
            // It may have just exited.
            let _ = pidfd_send_signal(first.get_ref(), signal);
        }
    }
}

async fn exited(process: Option<&AsyncFd<OwnedFd>>) {
    match process {
        Some(process) => drop(process.readable().await),
        None => std::future::pending().await,
    }
}

fn outcome(conmon: WaitStatus, out_of_memory: bool, spec: &LaunchSpec) -> io::Result<Outcome> {
    /// The exit status of conmon after the container got SIGKILL. Almost no other signal kills PID 1 of a namespace.
    const KILLED: i32 = 128 + 9;
    match conmon.exit_status() {
        Some(KILLED) if out_of_memory => Ok(Outcome::OutOfMemory { limit: spec.memory }),
        Some(KILLED) => Ok(Outcome::Signalled { signal: 9 }),
        Some(code) => Ok(Outcome::Exited { code, left: None }),
        None => Err(io::Error::other("Podman's conmon was killed, and the container with it")),
    }
}
