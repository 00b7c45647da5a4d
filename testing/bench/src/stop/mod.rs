//! Measures whether clients notice that the programs of a service are replaced.

mod clients;
mod server;

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde::Serialize;

pub(crate) use self::server::{ServerArguments, serve};
use crate::dev_cluster::{DevCluster, all_healthy};
use crate::machine::Machine;
use crate::{Common, Failure};

/// Requests to a service while a rollout replaces all of its replicas.
#[derive(Debug, Serialize)]
pub(crate) struct Stop {
    name: &'static str,
    measures: &'static str,
    replicas: u32,
    /// The time of the rollout.
    took_s: f64,
    requests: u64,
    /// The number of requests without a response.
    dropped: u64,
    /// The reason why the first of these had none.
    #[serde(skip_serializing_if = "Option::is_none")]
    first: Option<String>,
    goal: u64,
    pub(crate) met: bool,
    machine: Machine,
}

/// Returns the config of a version. Each program is the child of a shell, which does not pass signals on.
fn declare(version: &str, replicas: u32) -> Result<String, Failure> {
    let own = std::env::current_exe()?;
    let command = format!("'{}' stop-server $PORT_HTTP; true # {version}", own.display());
    Ok(format!(
        r#"
cluster("stop")
for name in ["a", "b", "c"]:
    node(name, cpu = 64, memory = "64GiB")
service("web", replicas = {replicas}, cpu = "10m", memory = "32MiB",
    run = exec(["sh", "-c", {command:?}]),
    ports = {{"http": dynamic()}},
    health = http("/", port = "http", interval = "1s"),
    update = rolling(max_unavailable = 5, healthy_for = "1s", deadline = "2m"))
"#
    ))
}

/// Replaces `replicas` replicas by a rollout, while clients send requests all the time.
pub(crate) async fn measure(common: &Common, replicas: u32) -> Result<Stop, Failure> {
    /// The time for which requests go on after the rollout.
    const AFTER: Duration = Duration::from_secs(3);
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("icefield.star");
    fs::write(&path, declare("v1", replicas)?)?;
    let cluster = DevCluster::of(common, &path)?;
    cluster.until(all_healthy).await?;
    let dns = cluster.running()["nodes"][0]["dns"].as_str().map(str::parse::<SocketAddr>);
    let clients = clients::start(dns.ok_or("the dev cluster reports no DNS address")??);
    fs::write(&path, declare("v2", replicas)?)?;
    let began = Instant::now();
    cluster.run(&["apply".as_ref(), path.as_os_str(), "--yes".as_ref()])?;
    let took = began.elapsed();
    std::thread::sleep(AFTER);
    let clients::Requests { sent, dropped, first } = clients.stop()?;
    Ok(Stop {
        name: "stop",
        measures: "requests dropped while a rollout replaces all replicas, each wrapped in a shell",
        replicas,
        took_s: took.as_secs_f64(),
        requests: sent,
        dropped,
        first,
        goal: 0,
        met: dropped == 0 && sent > 0,
        machine: Machine::this(),
    })
}
