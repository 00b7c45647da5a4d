use std::ffi::OsString;
use std::fs;
use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use icefield_backoff::Backoff;
use icefield_command::environment::own_binary;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

/// A dev cluster process that is restarted whenever it exits.
#[derive(Debug)]
pub(super) struct Supervised {
    /// The current PID; `None` while it does not run.
    pub(super) pid: watch::Receiver<Option<u32>>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

/// The description of a supervised process.
#[derive(Debug, Clone)]
pub(super) struct ProcessSpec {
    /// The display name, such as `"server s1"`.
    pub(super) title: String,
    /// The arguments after the binary's name.
    pub(super) arguments: Vec<OsString>,
    /// The log file.
    pub(super) log: PathBuf,
    /// The marker file of a powered-off node. While it exists, the process is not started.
    pub(super) power_off_marker: Option<PathBuf>,
    /// The signal for graceful shutdown.
    pub(super) stop_signal: Signal,
    /// The grace period before it is killed.
    pub(super) shutdown_timeout: Duration,
}

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// The uptime after which the restart backoff resets.
const BACKOFF_RESET: Duration = Duration::from_secs(5);
/// The poll interval for the power-off marker.
const POWER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The size in bytes at which a log is truncated when its process starts.
const MAX_LOG: u64 = 16 << 20;

impl Supervised {
    /// Starts the process. `notes` receives a line whenever it exits unexpectedly.
    pub(super) fn start(spec: ProcessSpec, notes: mpsc::UnboundedSender<String>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (pid_sender, pid) = watch::channel(None);
        let task = tokio::spawn(supervise(spec, pid_sender, stopped, notes));
        Self { pid, stop, task }
    }

    /// Shuts the process down, and kills it if that takes longer than its `shutdown_timeout`.
    pub(super) async fn stop(self) {
        // An error means that the task has ended already.
        let _ = self.stop.send(true);
        let _ = self.task.await;
    }
}

async fn supervise(
    spec: ProcessSpec,
    pid: watch::Sender<Option<u32>>,
    mut stop: watch::Receiver<bool>,
    notes: mpsc::UnboundedSender<String>,
) {
    let mut retries = 0;
    loop {
        while spec.power_off_marker.as_ref().is_some_and(|marker| marker.exists()) {
            tokio::select! {
                () = tokio::time::sleep(POWER_POLL_INTERVAL) => {}
                _ = stop.changed() => return,
            }
        }
        let started = Instant::now();
        let ended = match spec.spawn() {
            Err(error) => format!("failed to start: {error}"),
            Ok(mut child) => {
                pid.send_replace(child.id());
                tokio::select! {
                    status = child.wait() => {
                        pid.send_replace(None);
                        status.map_or_else(|error| error.to_string(), |status| format!("exited ({status})"))
                    }
                    _ = stop.changed() => {
                        spec.terminate(&mut child).await;
                        pid.send_replace(None);
                        return;
                    }
                }
            }
        };
        if spec.power_off_marker.as_ref().is_some_and(|marker| marker.exists()) {
            continue;
        }
        if started.elapsed() > BACKOFF_RESET {
            retries = 0;
        }
        // The receiver is dropped during shutdown.
        let _ = notes.send(format!("{} {ended}; restarting it (log: {})", spec.title, spec.log.display()));
        tokio::select! {
            () = tokio::time::sleep(BACKOFF.exact_delay(retries)) => {}
            _ = stop.changed() => return,
        }
        retries += 1;
    }
}

impl ProcessSpec {
    fn spawn(&self) -> std::io::Result<Child> {
        let large = fs::metadata(&self.log).is_ok_and(|metadata| metadata.len() > MAX_LOG);
        let log = File::options().create(true).write(true).append(!large).truncate(large).open(&self.log)?;
        Command::new(own_binary())
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // A separate process group, so that Ctrl-C in the terminal reaches only `dev`.
            .process_group(0)
            .spawn()
    }

    async fn terminate(&self, child: &mut Child) {
        if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            // The process may have already exited.
            let _ = kill_process(pid, self.stop_signal);
        }
        if tokio::time::timeout(self.shutdown_timeout, child.wait()).await.is_err() {
            let _ = child.kill().await;
        }
    }
}
