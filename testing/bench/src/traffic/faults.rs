//! Requests through a gateway and the mesh of `icefield dev`, while the cluster changes.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use icefield_api::{ReplicaStatus, Status};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;

use super::client::LoadClient;
use super::testbed::kilobyte;
use crate::dev_cluster::{DevCluster, all_healthy, kill};
use crate::{Common, Failure};

/// The number of clients, and the time between the requests of each: 2,000 a second.
const CLIENTS: (usize, Duration) = (20, Duration::from_millis(10));

const STARLARK: &str = r#"cluster("traffic")
node("edge", cpu = 4, memory = "4GiB", labels = {"role": "edge"})
pool("inner", count = 3, cpu = 4, memory = "4GiB", labels = {"role": "inner"})
service("api", replicas = 3, require = {"role": "inner"}, spread = [spread("node")], ports = {"http": dynamic()}, health = tcp("http"),
    run = exec(["sh", "-c", "sed s/LISTEN/$ICEFIELD_ADDRESS:$PORT_HTTP/ DIRECTORY/nginx.conf > own.conf; exec nginx -e stderr -p . -c own.conf"]),
    env = {"VERSION": var("version", default = "1")})
header = var("header", default = "1")
gateway("public", on = {"role": "edge"}, http = dynamic(), access_log = False,
    routes = [route("/*", to = "api", response_headers = {"X-Header": header})])
mesh()
allow("public", to = "api", paths = ["/", "/" + header])
"#;

/// The requests during one change.
#[derive(Debug, Serialize)]
pub(super) struct Disturbance {
    change: &'static str,
    requests: usize,
    per_second: f64,
    /// The number of failed requests, by their reason.
    failed: BTreeMap<String, usize>,
    slowest_ms: f64,
}

pub(super) async fn measure(common: &Common) -> Result<Vec<Disturbance>, Failure> {
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("nginx.conf"), kilobyte("LISTEN"))?;
    std::fs::write(
        directory.path().join("icefield.star"),
        STARLARK.replace("DIRECTORY", &directory.path().to_string_lossy()),
    )?;
    let cluster = DevCluster::of(common, directory.path())?;
    let status = cluster.until(all_healthy).await?;
    let address = gateway_address(&status)?;
    // The gateway hears of the replicas a moment after they are healthy.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let mut all = Vec::new();
    for change in ["a replica killed", "a rollout", "new routes and rules", "all proxies replaced", "a node lost"] {
        let stop = Arc::new(AtomicBool::new(false));
        let start = Instant::now();
        let visit = |_| {
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || LoadClient::new(address).repeat(CLIENTS.1, || !stop.load(Relaxed)))
        };
        let load_clients: Vec<_> = (0..CLIENTS.0).map(visit).collect();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let made = make(&cluster, change, directory.path(), &cluster.until(all_healthy).await?);
        tokio::time::sleep(Duration::from_secs(6)).await;
        stop.store(true, Relaxed);
        made?;
        let mut failed = BTreeMap::new();
        let mut slowest_ms = 0.0;
        let mut requests = 0;
        for result in load_clients.into_iter().flat_map(|visitor| visitor.join().unwrap_or_default()) {
            requests += 1;
            match result {
                Ok(time) => slowest_ms = f64::max(slowest_ms, time.round()),
                Err(error) => *failed.entry(error.to_string()).or_default() += 1,
            }
        }
        all.push(Disturbance {
            change,
            requests,
            per_second: (requests as f64 / start.elapsed().as_secs_f64()).round(),
            failed,
            slowest_ms,
        });
    }
    Ok(all)
}

/// Returns the HTTP address of the gateway `public` on the node `edge`.
pub(super) fn gateway_address(status: &Status) -> Result<SocketAddr, Failure> {
    let edge = status.nodes.iter().find(|node| node.name == "edge").and_then(|node| node.address.as_ref());
    let port = replicas(status, "public").find_map(|replica| replica.ports.get("http"));
    Ok(edge.zip(port).map(|(host, port)| format!("{host}:{port}")).ok_or("there is no gateway")?.parse()?)
}

fn replicas<'s>(status: &'s Status, name: &'s str) -> impl Iterator<Item = &'s ReplicaStatus> {
    status.services.iter().filter(move |service| service.name.as_str() == name).flat_map(|service| &service.replicas)
}

fn make(cluster: &DevCluster, change: &str, directory: &Path, status: &Status) -> Result<(), Failure> {
    let run = |words: &str| cluster.run(&Vec::from_iter(words.split(' ').map(OsStr::new))).map(drop);
    let first = replicas(status, "api").next().ok_or("the service has no replica")?;
    match change {
        "a replica killed" => kill(first.pid.ok_or("the replica has no process")?),
        "a rollout" => run(&format!("apply {} --yes -D version=2", directory.display())),
        "new routes and rules" => run(&format!("apply {} --yes -D version=2 -D header=2", directory.display())),
        "all proxies replaced" => {
            let proxies = replicas(status, "public").chain(replicas(status, "mesh"));
            Ok(proxies
                .filter_map(|proxy| Pid::from_raw(proxy.pid?.cast_signed()))
                .try_for_each(|pid| kill_process(pid, Signal::USR2))?)
        }
        _ => run(&format!("dev kill-node {}", first.node.as_ref().ok_or("the replica has no node")?)),
    }
}
