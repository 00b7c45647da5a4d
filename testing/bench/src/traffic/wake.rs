//! The first request to a service that has scaled to zero, in `icefield dev`.

use std::time::Instant;

use serde::Serialize;

use super::client::LoadClient;
use super::faults::gateway_address;
use super::quantile;
use super::testbed::kilobyte;
use crate::dev_cluster::DevCluster;
use crate::{Common, Failure};

const WAKES: usize = 10;

const STARLARK: &str = r#"cluster("wake")
node("edge", cpu = 4, memory = "4GiB", labels = {"role": "edge"})
node("inner", cpu = 4, memory = "4GiB", labels = {"role": "inner"})
service("api", replicas = auto(min = 0, idle = "1s"), require = {"role": "inner"}, ports = {"http": dynamic()},
    run = exec(["sh", "-c", "sed s/LISTEN/$ICEFIELD_ADDRESS:$PORT_HTTP/ DIRECTORY/nginx.conf > own.conf; exec nginx -e stderr -p . -c own.conf"]))
gateway("public", on = {"role": "edge"}, http = dynamic(), routes = [route("/*", to = "api")])
"#;

/// The latency of the request that wakes nginx on another node than the gateway's. It includes the start of nginx.
#[derive(Debug, Serialize)]
pub(super) struct WakeLatency {
    wakes: usize,
    median_ms: f64,
    slowest_ms: f64,
}

pub(super) async fn measure(common: &Common) -> Result<WakeLatency, Failure> {
    let directory = tempfile::tempdir()?;
    let path = directory.path();
    std::fs::write(path.join("nginx.conf"), kilobyte("LISTEN"))?;
    std::fs::write(path.join("icefield.star"), STARLARK.replace("DIRECTORY", &path.to_string_lossy()))?;
    let cluster = DevCluster::of(common, path)?;
    let mut times = Vec::new();
    for _ in 0..WAKES {
        let status = cluster
            .until(|status| status.services.iter().any(|api| api.is_asleep() && api.replicas.is_empty()))
            .await?;
        let mut client = LoadClient::new(gateway_address(&status)?);
        let sent = Instant::now();
        client.get()?;
        times.push(sent.elapsed().as_secs_f64() * 1e3);
    }
    Ok(WakeLatency { wakes: WAKES, median_ms: quantile(times.clone(), 0.5), slowest_ms: quantile(times, 0.99) })
}
