use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use icefield_lab::TestImage;
use serde_json::Value;
use tempfile::TempDir;

use crate::dev_cluster::{DevCluster, kill};
use crate::{Common, Failure};

/// The timeout when waiting for one event. Emulated guests boot slowly.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

/// A container that only sleeps, on the network of its node.
pub(super) const CONTAINER: &str = r#"container(archive("image.tar"), ["sleep", "100000"], network = "host")"#;

/// Returns a directory for the config, with the image `image.tar`. The users of services can enter it.
pub(super) fn workspace() -> Result<TempDir, Failure> {
    let directory = tempfile::tempdir()?;
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))?;
    TestImage::busybox().write_archive(&directory.path().join("image.tar"));
    Ok(directory)
}

/// A dev cluster with one node, whose services are declared step by step.
pub(super) struct Node {
    // The cluster must stop before the workspace is deleted.
    pub(super) cluster: DevCluster,
    workspace: TempDir,
    /// The agent's data directory.
    pub(super) data: PathBuf,
    /// The config of each service, by name.
    services: BTreeMap<&'static str, String>,
}

/// A service without its number of replicas.
pub(super) struct Workload<'a> {
    pub(super) name: &'static str,
    /// The expression for its `run`.
    pub(super) run: &'a str,
    pub(super) memory_mib: u32,
}

impl Node {
    const HEAD: &str = "cluster(\"drivers\")\nnode(\"n1\", cpu = 64, memory = \"256GiB\")\n";

    /// Starts the cluster without services. `variables` are added to the environment of all its processes.
    pub(super) fn start(
        common: &Common,
        workspace: TempDir,
        variables: Vec<(String, String)>,
    ) -> Result<Self, Failure> {
        let file = workspace.path().join("empty.star");
        fs::write(&file, Self::HEAD)?;
        let cluster = DevCluster::with(common, &file, variables)?;
        let data = cluster.directory().join("nodes/n1");
        Ok(Self { cluster, workspace, data, services: BTreeMap::new() })
    }

    /// Grows a service to `replicas`, by `batch` at a time, and waits until all are healthy.
    pub(super) fn grow(&mut self, service: &Workload<'_>, replicas: u32, batch: u32) -> Result<(), Failure> {
        let Workload { name, run, memory_mib } = service;
        let mut count = (0..replicas).take_while(|index| self.replica(name, *index).directory.exists()).count() as u32;
        while count < replicas {
            count = replicas.min(count + batch.max(1));
            let starlark = format!(
                "service({name:?}, replicas = {count}, cpu = \"100m\", memory = \"{memory_mib}MiB\", run = {run}, \
                 update = rolling(deadline = \"1h\"), restart = restart(max_backoff = \"100ms\"))\n"
            );
            self.services.insert(name, starlark);
            let file = self.workspace.path().join("services.star");
            fs::write(&file, Self::HEAD.to_owned() + &self.services.values().cloned().collect::<String>())?;
            self.cluster.run(&["apply".as_ref(), file.as_os_str(), "--yes".as_ref()])?;
        }
        Ok(())
    }

    pub(super) fn replica(&self, service: &str, index: u32) -> ReplicaFiles {
        ReplicaFiles { directory: self.data.join(format!("replicas/{service}-{index}")) }
    }
}

/// The records that the agent keeps of a replica. All times count from 1970.
pub(super) struct ReplicaFiles {
    pub(super) directory: PathBuf,
}

impl ReplicaFiles {
    /// Returns the time at which the agent decided on the current run. It also identifies the run.
    pub(super) fn decided(&self) -> Option<Duration> {
        self.number("run.json", "run").map(Duration::from_millis)
    }

    /// Returns the time at which the current run became ready. A file's time can be early by a tick of the kernel.
    pub(super) fn ready(&self) -> Option<Duration> {
        let file = fs::metadata(self.directory.join("ready")).ok().filter(|file| file.len() > 0)?;
        file.modified().ok()?.duration_since(UNIX_EPOCH).ok()
    }

    /// Returns the time at which the current run's exit was detected.
    pub(super) fn ended(&self) -> Option<Duration> {
        self.number("exit.json", "at").map(Duration::from_millis)
    }

    /// True if the current run has been ready and has not ended.
    pub(super) fn is_running(&self) -> bool {
        self.ready().is_some() && self.ended().is_none()
    }

    /// Returns the PID of the container's init process.
    pub(super) fn container(&self) -> Result<u32, Failure> {
        Ok(self.number("container.json", "pid").ok_or("the container has no recorded process")?.try_into()?)
    }

    /// Kills the process `pid` and waits for the next run. Returns the times of the decision and of readiness.
    pub(super) fn restart(&self, pid: u32) -> Result<(Duration, Duration), Failure> {
        self.restart_by(|| kill(pid))
    }

    /// Like [`Self::restart`], with another way to end the current run.
    pub(super) fn restart_by(
        &self,
        end: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(Duration, Duration), Failure> {
        // The work of the start before must not count.
        sleep(Duration::from_millis(500));
        let before = self.decided();
        end()?;
        wait_for("the replica's next run", Duration::from_millis(20), || {
            let decided = self.decided().filter(|decided| Some(*decided) != before)?;
            Some((decided, self.ready().filter(|ready| *ready > decided)?))
        })
    }

    fn number(&self, file: &str, field: &str) -> Option<u64> {
        read_json(&self.directory.join(file)).ok()?[field].as_u64()
    }
}

pub(super) fn read_json(path: &Path) -> Result<Value, Failure> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

/// Returns the time since 1970.
pub(super) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Calls `find` after each `interval` until it returns a value.
pub(super) fn wait_for<T>(event: &str, interval: Duration, mut find: impl FnMut() -> Option<T>) -> Result<T, Failure> {
    let began = Instant::now();
    while began.elapsed() < WAIT_TIMEOUT {
        if let Some(found) = find() {
            return Ok(found);
        }
        sleep(interval);
    }
    Err(format!("timed out after {WAIT_TIMEOUT:?} waiting for {event}").into())
}

/// Returns the nearest-rank median in milliseconds, or NaN if there are no times.
pub(super) fn median_ms(mut times: Vec<Duration>) -> f64 {
    times.sort();
    times.get(times.len().saturating_sub(1) / 2).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}
