use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use super::UnitState;
use crate::launch::{SystemdConfig, SystemdManager};

/// The timeout for `systemctl` commands that do not wait for units.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

impl SystemdConfig {
    /// Returns the machine's manager with the directory of its runtime units.
    pub fn system() -> Self {
        Self { manager: SystemdManager::System, unit_dir: "/run/systemd/system".into(), runtime_dir: None }
    }

    /// Returns the manager of the user whose `XDG_RUNTIME_DIR` is `runtime_dir`, with the directory of its runtime units.
    pub fn user(runtime_dir: impl Into<PathBuf>) -> Self {
        let runtime_dir = runtime_dir.into();
        let unit_dir = runtime_dir.join("systemd/user");
        Self { manager: SystemdManager::User, unit_dir, runtime_dir: Some(runtime_dir) }
    }

    /// Returns the version of the manager.
    pub async fn version(&self) -> Result<String, SystemctlError> {
        let output = self.call(&["show", "--property=Version", "--value"], &[]).await?;
        match output.trim() {
            "" => Err(SystemctlError::NoVersion),
            version => Ok(version.to_owned()),
        }
    }

    /// Runs `daemon-reload`.
    pub async fn reload(&self) -> Result<(), SystemctlError> {
        self.call(&["daemon-reload"], &[]).await.map(drop)
    }

    /// Starts a unit and everything that it wants, without waiting for that.
    pub async fn start(&self, unit: &str) -> Result<(), SystemctlError> {
        self.call(&["start", "--no-block"], &[unit]).await.map(drop)
    }

    /// Stops units, and waits up to `time_limit` for them.
    pub async fn stop(&self, units: &[&str], time_limit: Duration) -> Result<(), SystemctlError> {
        match timeout(time_limit, self.call_unbounded(&["stop"], units)).await {
            Ok(done) => done.map(drop),
            Err(_) => Err(SystemctlError::NotStopped { units: units.join(", "), seconds: time_limit.as_secs() }),
        }
    }

    /// Clears the failed state of units.
    pub async fn reset_failed(&self, units: &[&str]) {
        // An error only means that a unit does not exist.
        let _ = self.call(&["reset-failed"], units).await;
    }

    /// Returns the states of `units`, in the same order.
    pub async fn show(&self, units: &[&str]) -> Result<Vec<UnitState>, SystemctlError> {
        let property = format!("--property={}", UnitState::PROPERTIES);
        let states = UnitState::parse(&self.call(&["show", &property], units).await?);
        if states.len() != units.len() {
            return Err(SystemctlError::Incomplete { found: states.len(), expected: units.len() });
        }
        Ok(states)
    }

    /// Asks units to stop, without waiting for that.
    pub fn request_stop(&self, units: &[&str]) {
        self.spawn(&["stop", "--no-block"], units);
    }

    /// Kills all processes of units.
    pub fn kill(&self, units: &[&str]) {
        self.spawn(&["kill", "--kill-who=all", "--signal=KILL"], units);
    }

    /// Starts a `daemon-reload` without waiting for it.
    pub fn request_reload(&self) {
        self.spawn(&["daemon-reload"], &[]);
    }

    /// Kills and stops units and clears their failed state. Blocks the thread until that is done.
    pub fn force_stop(&self, units: &[&str]) {
        // Each step fails for a unit that does not exist, and the next one must still run.
        let run = |arguments: &[&str], units: &[&str]| drop(self.command(arguments, units).output());
        run(&["kill", "--kill-who=all", "--signal=KILL"], units);
        run(&["stop"], units);
        run(&["reset-failed"], units);
    }

    fn spawn(&self, arguments: &[&str], units: &[&str]) {
        let mut command = Command::from(self.command(arguments, units));
        if let Err(error) = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn() {
            tracing::warn!(%error, "cannot run systemctl");
        }
    }

    async fn call(&self, arguments: &[&str], units: &[&str]) -> Result<String, SystemctlError> {
        match timeout(RESPONSE_TIMEOUT, self.call_unbounded(arguments, units)).await {
            Ok(done) => done,
            Err(_) => Err(SystemctlError::NoResponse { arguments: arguments.join(" ") }),
        }
    }

    async fn call_unbounded(&self, arguments: &[&str], units: &[&str]) -> Result<String, SystemctlError> {
        let mut command = Command::from(self.command(arguments, units));
        command.kill_on_drop(true);
        let output = command.output().await.map_err(SystemctlError::Spawn)?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let message = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
        Err(SystemctlError::Failed { arguments: arguments.join(" "), message })
    }

    fn command(&self, arguments: &[&str], units: &[&str]) -> std::process::Command {
        let mut command = std::process::Command::new("systemctl");
        command.arg(match self.manager {
            SystemdManager::System => "--system",
            SystemdManager::User => "--user",
        });
        command.args(["--no-pager", "--no-ask-password", "--quiet"]).args(arguments).arg("--").args(units);
        if let Some(directory) = &self.runtime_dir {
            command.env("XDG_RUNTIME_DIR", directory);
        }
        command.stdin(Stdio::null());
        command
    }
}

/// An error from `systemctl`.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum SystemctlError {
    #[error("cannot run systemctl: {0}")]
    Spawn(#[source] io::Error),
    #[error("systemctl {arguments} timed out after {} s", RESPONSE_TIMEOUT.as_secs())]
    NoResponse { arguments: String },
    #[error("systemctl {arguments}: {message}")]
    Failed { arguments: String, message: String },
    #[error("{units} did not stop within {seconds} s")]
    NotStopped { units: String, seconds: u64 },
    #[error("systemctl showed {found} units instead of {expected}")]
    Incomplete { found: usize, expected: usize },
    #[error("systemd reported no version")]
    NoVersion,
}
