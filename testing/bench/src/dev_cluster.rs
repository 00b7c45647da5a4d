use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use icefield_api::Status;
use icefield_client::Client;
use icefield_lab::cluster::{self, TestEnvironment, WAIT_TIMEOUT};
use rustix::process::{Pid, Signal, kill_process};

use crate::{Common, Failure};

/// A dev cluster, and a client that follows its status without polling.
pub(crate) struct DevCluster {
    cluster: cluster::DevCluster,
    /// A client of the cluster.
    pub(crate) client: Client,
}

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
        let status = cluster.status();
        let servers = status["servers"].as_array().ok_or("the status names no servers")?;
        let token = std::fs::read_to_string(cluster.directory().join("token"))?.parse()?;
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
        let mut environment = TestEnvironment::of(&binary);
        // Most measurements are of an installed cluster's behaviour.
        environment.set("ICEFIELD_PRODUCTION_TIMING", "true");
        variables.into_iter().for_each(|(name, value)| environment.set(&name, value));
        let cluster = cluster::DevCluster::start(&environment, &std::path::absolute(path)?, None);
        Ok(Self { cluster, client: Client::new([]) })
    }

    /// Runs `icefield` with these arguments against this cluster.
    pub(crate) fn run(&self, arguments: &[&std::ffi::OsStr]) -> Result<String, Failure> {
        Ok(self.environment.try_run(arguments)?)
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

impl std::ops::Deref for DevCluster {
    type Target = cluster::DevCluster;

    fn deref(&self) -> &Self::Target {
        &self.cluster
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
