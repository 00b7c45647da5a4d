//! The lifecycle of a run: init steps, sidecars, the main container, and their shutdown in reverse order.

use std::fs;
use std::io;
use std::time::Duration;

use rustix::process::{Signal, setpriority_process};
use tokio::time::Instant;

use super::pod::{ContainerExit, Pod};
use super::spec::{ContainerRun, ContainerSpec};
use super::terminal::ConsoleTerminal;
use super::{CONTAINER_MARKER_FILE, INIT_PROCESS_FILE};
use crate::context::Context as _;
use crate::data::ReplicaDir;
use crate::driver::sandbox::{Monitor, delete};
use crate::launch::{LaunchSpec, Outcome, SecretValues};

/// The interval at which systemd gets its stop signal, which is lost while the activation script runs.
const SYSTEMD_STOP_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the containers of a replica until the main one exits.
pub(super) async fn run(
    monitor: &mut Monitor,
    spec: &LaunchSpec,
    dirs: &ReplicaDir,
    mut settings: ContainerSpec,
    secrets: SecretValues,
) -> io::Result<Outcome> {
    // The paths of sockets must be short.
    std::env::set_current_dir(dirs.root())?;
    delete(INIT_PROCESS_FILE.as_ref())?;
    if settings.nice > 0 {
        // This can fail if the agent itself runs with a higher nice value.
        let _ = setpriority_process(None, settings.nice.into());
    }
    settings.mounts.prepare(&settings.podman)?;
    if let Some(warning) = settings.mounts.mount_store(&settings.podman)? {
        monitor.console.write(format!("icefield: {warning}\n").as_bytes());
    }
    let terminal =
        settings.systemd_user.map(ConsoleTerminal::open).transpose().context("open the container's console")?;
    settings
        .main
        .options
        .extend(terminal.iter().map(|terminal| format!("--volume={}:/dev/console:dev", terminal.path)));
    fs::write(CONTAINER_MARKER_FILE, &settings.first().name)?;
    let mut pod = Pod::new(monitor, spec, dirs, &settings, secrets)?;
    let outcome = run_containers(&mut pod).await;
    if let Some(terminal) = terminal {
        terminal.drain();
    }
    // After an error the containers are killed at once: without its supervisor, a singleton has no fence.
    let outcome = match outcome {
        Err(error) if pod.is_unexecutable => return Ok(Outcome::NotStarted { message: error.to_string() }),
        outcome => outcome?,
    };
    let kill_at = Instant::now() + spec.stop_grace.duration();
    for container in std::iter::once(&settings.main).chain(settings.sidecars.iter().rev()).chain(&settings.pause) {
        stop(&mut pod, container, kill_at).await?;
    }
    if !matches!(outcome, Outcome::Failed { .. }) {
        fs::remove_file(CONTAINER_MARKER_FILE)?;
    }
    Ok(outcome)
}

/// Starts all containers in order, and returns when the main one has exited or a task has failed.
async fn run_containers(pod: &mut Pod<'_>) -> io::Result<Outcome> {
    let settings = pod.settings;
    let cancelled = || Outcome::Failed { message: "stopped before its main container started".into() };
    if let Some(pause) = &settings.pause {
        pod.start(pause).await?;
    }
    for step in &settings.init_steps {
        if pod.is_stopping {
            return Ok(cancelled());
        }
        start_task(pod, "init step", step).await?;
        let exit = wait_for_exit(pod, step, &mut []).await?;
        if exit.outcome.code() != Some(0) {
            return Ok(Outcome::Failed { message: format!("init step {} failed: {}", step.label(), describe(&exit)) });
        }
    }
    let mut sidecars = Vec::new();
    for container in &settings.sidecars {
        if pod.is_stopping {
            return Ok(cancelled());
        }
        start_task(pod, "sidecar", container).await?;
        sidecars.push(Sidecar { container, started_at: Instant::now(), failures: 0, restart_at: None });
    }
    if pod.is_stopping {
        return Ok(cancelled());
    }
    pod.record()?;
    pod.start(&settings.main).await?;
    pod.monitor.set_ready()?;
    Ok(wait_for_exit(pod, &settings.main, &mut sidecars).await?.outcome)
}

async fn start_task(pod: &mut Pod<'_>, kind: &str, task: &ContainerRun) -> io::Result<()> {
    pod.start(task).await.map_err(|error| io::Error::other(format!("{kind} {}: {error}", task.label())))
}

/// Waits until `container` exits, or one of `sidecars` has failed for good. It passes a stop request on; the supervisor enforces the
/// grace period.
async fn wait_for_exit(
    pod: &mut Pod<'_>,
    container: &ContainerRun,
    sidecars: &mut [Sidecar<'_>],
) -> io::Result<ContainerExit> {
    let mut signal_at = Some(Instant::now());
    loop {
        if let Some(exit) = pod.take_exit(container)? {
            return Ok(exit);
        }
        if pod.is_stopping {
            if signal_at.is_some_and(|at| at <= Instant::now()) {
                pod.request_stop(container);
                signal_at = pod.settings.systemd_user.map(|_| Instant::now() + SYSTEMD_STOP_INTERVAL);
            }
            pod.next_event(signal_at).await?;
            continue;
        }
        for sidecar in &mut *sidecars {
            if let Some(failure) = sidecar.check(pod)? {
                return Ok(failure);
            }
        }
        let is_due = |sidecar: &&mut Sidecar<'_>| sidecar.restart_at.is_some_and(|at| at <= Instant::now());
        if let Some(sidecar) = sidecars.iter_mut().find(is_due) {
            sidecar.restart(pod).await?;
        } else {
            pod.next_event(sidecars.iter().filter_map(|sidecar| sidecar.restart_at).min()).await?;
        }
    }
}

/// Stops a container if it runs, and waits for its exit.
async fn stop(pod: &mut Pod<'_>, container: &ContainerRun, kill_at: Instant) -> io::Result<()> {
    pod.request_stop(container);
    let mut kill_at = Some(kill_at);
    while pod.is_running(container) && pod.take_exit(container)?.is_none() {
        if kill_at.take_if(|at| *at <= Instant::now()).is_some() {
            pod.signal(container, Signal::KILL);
        }
        pod.next_event(kill_at).await?;
    }
    Ok(())
}

fn describe(ContainerExit { outcome, last_line }: &ContainerExit) -> String {
    if last_line.is_empty() { outcome.to_string() } else { format!("{outcome}: {last_line}") }
}

/// The restart state of a sidecar.
struct Sidecar<'a> {
    container: &'a ContainerRun,
    started_at: Instant,
    /// The number of exits since it last ran for [`Self::STABLE_AFTER`].
    failures: u32,
    restart_at: Option<Instant>,
}

impl Sidecar<'_> {
    /// The number of failures that fail the whole replica, so that its status shows the crash loop, and its restart policy applies.
    const MAX_FAILURES: u32 = 3;
    const STABLE_AFTER: Duration = Duration::from_secs(10);
    const RESTART_DELAY: Duration = Duration::from_secs(1);

    /// Schedules a restart if the sidecar has exited. Returns the failure of the replica instead if that keeps happening.
    fn check(&mut self, pod: &mut Pod<'_>) -> io::Result<Option<ContainerExit>> {
        let Some(exit) = pod.take_exit(self.container)? else { return Ok(None) };
        // The helper of a job may finish before the job does.
        if pod.spec.once && exit.outcome.code() == Some(0) {
            return Ok(None);
        }
        if self.started_at.elapsed() >= Self::STABLE_AFTER {
            self.failures = 0;
        }
        self.failures += 1;
        let name = self.container.label();
        if self.failures >= Self::MAX_FAILURES {
            let message = format!("sidecar {name} keeps failing: {}", describe(&exit));
            return Ok(Some(ContainerExit { outcome: Outcome::Failed { message }, ..exit }));
        }
        pod.monitor.console.write(format!("icefield: restarting sidecar {name}: {}\n", exit.outcome).as_bytes());
        self.restart_at = Some(Instant::now() + Self::RESTART_DELAY);
        Ok(None)
    }

    async fn restart(&mut self, pod: &mut Pod<'_>) -> io::Result<()> {
        start_task(pod, "sidecar", self.container).await?;
        self.started_at = Instant::now();
        self.restart_at = None;
        Ok(())
    }
}
