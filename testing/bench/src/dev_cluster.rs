use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use icefield_api::Status;
use icefield_client::Client;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::{Common, Failure};

/// A dev cluster with its own home directory. It is stopped when this value is dropped.
pub(crate) struct DevCluster {
    binary: PathBuf,
    home: TempDir,
    /// Additional environment variables of all its commands.
    variables: Vec<(String, String)>,
    /// A client of the cluster.
    pub(crate) client: Client,
    /// The time that the start took: from the command until all replicas were healthy.
    pub(crate) start: Duration,
}

/// The timeout when waiting for a cluster state.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

impl DevCluster {
    /// Starts the example `name` and waits until all its replicas are healthy.
    pub(crate) fn start(common: &Common, name: &str) -> Result<Self, Failure> {
        Self::of(common, &common.examples.join(name))
    }

    /// Like [`start`](Self::start()), with the config in the file or directory at `path`.
    pub(crate) fn of(common: &Common, path: &Path) -> Result<Self, Failure> {
        Self::with(common, path, Vec::new())
    }

    /// Like [`of`](Self::of), with additional environment variables for every command.
    pub(crate) fn with(common: &Common, path: &Path, variables: Vec<(String, String)>) -> Result<Self, Failure> {
        let mut cluster = Self::without_client(binary(common)?, path, variables)?;
        let status = cluster.run(&["status".as_ref(), "--json".as_ref()])?;
        let status: Value = serde_json::from_slice(&status.stdout)?;
        let servers = status["servers"].as_array().ok_or("the status names no servers")?;
        let token = std::fs::read_to_string(cluster.data()?.join("token"))?.parse()?;
        let servers = servers.iter().filter_map(|server| server["api"].as_str()).map(str::to_owned);
        cluster.client = Client::local(&token, servers);
        Ok(cluster)
    }

    /// Starts a cluster by the command line alone, so that it works with any build. Its client knows no server.
    pub(crate) fn without_client(
        binary: PathBuf,
        path: &Path,
        variables: Vec<(String, String)>,
    ) -> Result<Self, Failure> {
        let home = tempfile::tempdir()?;
        let began = Instant::now();
        let mut cluster = Self { binary, home, variables, client: Client::new([]), start: Duration::ZERO };
        cluster.run(&["dev".as_ref(), path.as_os_str(), "--detach".as_ref()])?;
        cluster.start = began.elapsed();
        Ok(cluster)
    }

    /// Runs `icefield` with these arguments against this cluster.
    pub(crate) fn run(&self, arguments: &[&std::ffi::OsStr]) -> Result<Output, Failure> {
        let output = Command::new(&self.binary)
            .args(arguments)
            .env("ICEFIELD_HOME", self.home.path())
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .output()?;
        if output.status.success() {
            return Ok(output);
        }
        Err(format!("icefield {arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr)).into())
    }

    /// Reads `dev.json`, which lists the cluster's processes.
    pub(crate) fn processes(&self) -> Result<Value, Failure> {
        Ok(serde_json::from_slice(&std::fs::read(self.data()?.join("dev.json"))?)?)
    }

    /// Returns the cluster's data directory.
    pub(crate) fn data(&self) -> Result<PathBuf, Failure> {
        for entry in std::fs::read_dir(self.home.path().join("dev"))? {
            let directory = entry?.path();
            if directory.join("dev.json").exists() {
                return Ok(directory);
            }
        }
        Err("the dev cluster has no dev.json".into())
    }

    /// Waits until `condition` is true of the cluster's status, and returns that status.
    pub(crate) async fn until(&self, condition: impl Fn(&Status) -> bool) -> Result<Status, Failure> {
        let began = Instant::now();
        let mut seen = None;
        while began.elapsed() < WAIT_TIMEOUT {
            // Errors are expected: some measurements kill servers.
            let Ok(status) = self.client.status(seen, Duration::from_secs(1)).await else {
                tokio::time::sleep(Duration::from_millis(5)).await;
                continue;
            };
            seen = Some(status.index);
            if condition(&status) {
                return Ok(status);
            }
        }
        Err("timed out after a minute waiting for the expected cluster state".into())
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        // Errors are ignored, because a destructor cannot report them.
        let _ = self.run(&["dev".as_ref(), "--stop".as_ref()]);
    }
}

/// Kills a process with SIGKILL, so that it ends as in a power cut.
pub(crate) fn kill(pid: u32) -> Result<(), Failure> {
    let pid = Pid::from_raw(pid.cast_signed()).ok_or("invalid PID 0")?;
    Ok(kill_process(pid, Signal::KILL)?)
}

/// True if every service has all its replicas healthy.
pub(crate) fn all_healthy(status: &Status) -> bool {
    status.services.iter().all(|service| service.healthy == service.desired)
}

/// Returns the path of the binary to measure.
pub(crate) fn binary(common: &Common) -> Result<PathBuf, Failure> {
    let beside = || Some(std::env::current_exe().ok()?.parent()?.join("icefield"));
    let binary = common.icefield.clone().or_else(beside).ok_or("icefield binary not found; pass --icefield PATH")?;
    if Path::exists(&binary) {
        return Ok(binary);
    }
    Err(format!("{} not found; build it with `cargo build --release`", binary.display()).into())
}
