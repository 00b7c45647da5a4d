//! Temporarily unreachable nodes. Their replicas keep running, and those pinned to the node are adopted unchanged.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use icefield_lab::write_script;

use crate::common::secure::{LocalCluster, wait_for};

const FILE: &str = r#"
cluster("shop", lease = "5s")
node("n1", cpu = 2, memory = "1GiB", labels = {"disk": "ssd"})
node("n2", cpu = 2, memory = "1GiB")
service("db", replicas = 1, cpu = "10m", memory = "16MiB", run = exec(["sleep", "1000"]),
    require = {"disk": "ssd"}, volumes = {"data": volume()})
service("log", daemon = True, cpu = "10m", memory = "16MiB", run = exec(["sleep", "1000"]))
service("web", replicas = 1, cpu = "10m", memory = "16MiB", run = exec(["sleep", "1000"]), prefer = [prefer("disk", "ssd", weight = 10)])
"#;

/// Starts a cluster with the nodes n1 and n2. The database and the website run on n1.
fn cluster() -> LocalCluster {
    let mut cluster = LocalCluster::start();
    cluster.join(&["n1", "n2"]);
    let file = cluster.environment.write("icefield.star", FILE);
    cluster.environment.ok(["apply", file.to_str().unwrap(), "--yes"]);
    assert_eq!(replicas(&cluster, "web").keys().collect::<Vec<_>>(), ["n1"]);
    cluster
}

/// Returns the processes of a service's healthy replicas, by node.
fn replicas(cluster: &LocalCluster, service: &str) -> BTreeMap<String, u64> {
    let status = cluster.environment.json(["status", "--json"]);
    let services = status["services"].as_array().unwrap();
    let service = services.iter().find(|one| one["name"] == service).unwrap();
    let healthy = service["replicas"].as_array().unwrap().iter().filter(|replica| replica["state"] == "healthy");
    healthy.map(|one| (one["node"].as_str().unwrap().to_owned(), one["pid"].as_u64().unwrap())).collect()
}

fn events(cluster: &LocalCluster, subject: &str) -> Vec<String> {
    let answer = cluster.environment.json(["events", "--json"]);
    let events = answer["events"].as_array().unwrap().iter().filter(|event| event["subject"] == subject);
    events.map(|event| event["message"].as_str().unwrap().to_owned()).collect()
}

/// Waits until n1 is in this state.
fn until_it_is(cluster: &LocalCluster, state: &str) {
    cluster
        .until(&format!("n1 is {state}"), &["node", "list", "--json"], |answer| answer["nodes"][0]["state"] == state);
}

#[test]
fn replicas_survive_an_agent_upgrade() {
    let mut cluster = cluster();
    let before = ["db", "log", "web"].map(|service| replicas(&cluster, service));
    cluster.terminate("n1");
    until_it_is(&cluster, "suspect");
    // This is longer than the lease.
    sleep(Duration::from_secs(8));
    cluster.agent("n1", &["s1"], &[]);
    until_it_is(&cluster, "ready");
    let after = || ["db", "log", "web"].map(|service| replicas(&cluster, service));
    wait_for("its replicas", || after() == before);
    assert!(!events(&cluster, "node n1").iter().any(|event| event.starts_with("lost")));
}

#[test]
fn replicas_pinned_to_a_lost_node_are_readopted() {
    let mut cluster = cluster();
    let pinned = |cluster: &LocalCluster| ["db", "log"].map(|service| replicas(cluster, service));
    let before = pinned(&cluster);
    let start = Instant::now();
    cluster.kill("n1");
    until_it_is(&cluster, "lost");
    // The lease starts at the last heartbeat, which was at most half a second before.
    assert!(start.elapsed() >= Duration::from_secs(4), "it has the lease that is declared");
    cluster.until("the website is elsewhere", &["status", "--json"], |_| replicas(&cluster, "web").keys().eq(["n2"]));
    // The daemon's replica on the lost node is not expected any more.
    let status = cluster.environment.json(["status", "--json"]);
    let log = status["services"].as_array().unwrap().iter().find(|service| service["name"] == "log").unwrap();
    assert_eq!((&log["desired"], &log["healthy"]), (&1.into(), &1.into()));
    cluster.agent("n1", &["s1"], &[]);
    wait_for("what was there before", || pinned(&cluster) == before);
    assert!(events(&cluster, "db/0").iter().all(|event| !event.starts_with("removed")));
}

#[test]
fn a_clean_shutdown_fails_over_immediately() {
    let mut cluster = cluster();
    cluster.terminate("n1");
    until_it_is(&cluster, "suspect");
    let systemctl = cluster.environment.write("bin/systemctl", "");
    write_script(&systemctl, "#!/bin/sh\necho stopping\nexit 1\n");
    let path = format!("{}:{}", systemctl.parent().unwrap().display(), std::env::var("PATH").unwrap());
    cluster.agent_in("n1", &["s1"], &[], &BTreeMap::from([("PATH".to_owned(), path)]));
    until_it_is(&cluster, "ready");
    cluster.terminate("n1");
    until_it_is(&cluster, "lost");
    let reported = events(&cluster, "node n1");
    assert!(reported.iter().any(|event| event == "lost: agent shut down and stopped its replicas"), "{reported:#?}");
}
