//! A dev cluster as a user runs it, with real processes that are killed.

mod access;
mod changes;
mod daily;
mod examples;
mod failures;
mod init;
mod shutdown;

use std::path::Path;
use std::process::{Child, Stdio};

use serde_json::Value;

use crate::common::{DevCluster, TestEnvironment, all_healthy, replicas};

/// Three nodes and a service of sleeping processes. It starts fast and needs nothing but a shell.
const SLEEPERS: &str = r#"
cluster("test")
for name in ["a", "b", "c"]:
    node(name, cpu = 2, memory = "1GiB", labels = {"zone": name})
service("sleeper",
    run = exec(["sh", "-c", "echo started as $$ICEFIELD_INDEX; exec sleep 1000"]),
    replicas = var("replicas", default = 3),
    cpu = "10m", memory = "16MiB",
    env = {"COLOUR": "red"},
    spread = [spread("zone")])
"#;

fn pids(status: &Value) -> Vec<u64> {
    replicas(status).iter().map(|replica| replica["pid"].as_u64().unwrap()).collect()
}

/// Starts `icefield dev` in the foreground, and waits until all replicas are healthy.
fn foreground(environment: &TestEnvironment, file: &Path, output: Stdio) -> (Child, DevCluster) {
    let child = environment.command().arg("dev").arg(file).stdout(output).stderr(Stdio::null()).spawn().unwrap();
    let cluster = DevCluster::running_already(environment);
    cluster.until("all is healthy", all_healthy);
    (child, cluster)
}
