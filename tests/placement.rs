//! Placement in a dev cluster: daemons, volumes and rebalancing.

use std::fs;

use serde_json::{Value, json};

use crate::common::{DevCluster, TestEnvironment, all_healthy, replicas, service};

/// Three nodes with a daemon, and a service whose data stays on its node.
const STORES: &str = r#"
cluster("test")
for name in ["a", "b", "c"]:
    node(name, cpu = 2, memory = "1GiB", labels = {"zone": name})
service("log", run = exec(["sleep", "1000"]), daemon = True, cpu = "10m", memory = "16MiB", priority = 5)
service("db",
    run = exec(["sh", "-c", "echo run >> $VOLUME_DATA/runs; exec sleep 1000"]),
    replicas = 1, cpu = "10m", memory = "16MiB", volumes = {"data": volume()})
"#;

/// Six replicas, which three nodes can share evenly.
const SLEEPERS: &str = r#"
cluster("test")
for name in ["a", "b", "c"]:
    node(name, cpu = 2, memory = "1GiB", labels = {"zone": name})
service("sleeper",
    run = exec(["sleep", "1000"]),
    replicas = 6, cpu = "10m", memory = "16MiB",
    spread = [spread("zone")],
    update = rolling(max_unavailable = 1, healthy_for = "500ms"))
"#;

#[test]
fn a_daemon_runs_on_every_node_and_a_volume_stays_pinned() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", STORES);
    let data = environment.path("data");
    let cluster = DevCluster::start(&environment, &file, Some(&data));
    let status = cluster.status();
    assert_eq!((&service(&status, "log")["desired"], &service(&status, "log")["daemon"]), (&json!(3), &json!(true)));
    let home = service(&status, "db")["replicas"][0]["node"].as_str().unwrap().to_owned();
    let runs = crate::common::volume_data(&data.join("nodes").join(&home), "db/0").unwrap().join("runs");
    assert_eq!(fs::read_to_string(&runs).unwrap(), "run\n");
    environment.ok(["dev", "kill-node", &home]);
    let status = cluster.until("the daemon is waited for on the other two alone", |status| {
        let log = service(status, "log");
        let db = service(status, "db");
        log["desired"] == 2 && log["healthy"] == 2 && db["healthy"] == 0
    });
    assert_eq!(service(&status, "db")["replicas"][0]["message"], format!("node {home} is lost"));
    assert!(environment.ok(["status"]).contains("2/2 daemon"));
    let explained = environment.ok(["explain", "db"]);
    assert!(explained.contains(&format!("db/0 is on {home}, which is lost")), "{explained}");
    environment.ok(["dev", "start-node", &home]);
    let status = cluster.until("all is back", |status| all_healthy(status) && service(status, "log")["desired"] == 3);
    assert_eq!(service(&status, "db")["replicas"][0]["node"], *home);
    // A restarted agent begins with its last node config. It may briefly get one without the replica, so there can be more than two runs.
    let written = fs::read_to_string(&runs).unwrap();
    assert!(written.starts_with("run\nrun\n"), "what it wrote before is still there: {written:?}");
    cluster.stop();
}

#[test]
fn rebalancing_moves_replicas_to_a_new_node() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let crowded = |status: &Value| replicas(status).iter().filter(|replica| replica["node"] == "c").count();
    environment.ok(["node", "drain", "c"]);
    cluster.until("the node is empty", |status| crowded(status) == 0 && all_healthy(status));
    environment.ok(["node", "uncordon", "c"]);
    let proposal = environment.json(["cluster", "rebalance", "--seconds", "1", "--json"]);
    assert!(proposal["before"].as_f64().unwrap() > proposal["after"].as_f64().unwrap(), "{proposal}");
    assert_eq!(crowded(&cluster.status()), 0, "it was only looked for");
    let unasked = environment.run(["cluster", "rebalance", "--seconds", "1"]);
    assert_eq!(unasked.code, Some(1));
    assert!(unasked.stderr.contains("--yes"), "{unasked:#?}");
    let reported = environment.ok(["cluster", "rebalance", "--seconds", "1", "--yes"]);
    assert!(reported.contains("less") && reported.contains("rebalance done: 2 moves"), "{reported}");
    let status = cluster.status();
    assert!(crowded(&status) == 2 && all_healthy(&status), "{status:#}");
    let again = environment.ok(["cluster", "rebalance", "--seconds", "1", "--yes"]);
    assert!(again.contains("No better placement was found"), "{again}");
    cluster.stop();
}

#[test]
fn a_node_is_drained_and_removed_and_joins_again() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let state = |status: &Value, name: &str| {
        status["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name).unwrap()["state"].clone()
    };
    let refused = environment.run(["node", "remove", "c"]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.stderr.contains("icefield node drain c --wait"), "{refused:#?}");
    let drained = environment.ok(["node", "drain", "c", "--wait"]);
    assert!(drained.trim_end().ends_with("node c is empty"), "{drained}");
    assert!(replicas(&cluster.status()).iter().all(|replica| replica["node"] != "c"));
    assert_eq!(environment.ok(["node", "remove", "c"]), "node c is removed\n");
    assert_eq!(environment.ok(["node", "remove", "c"]), "node c is removed\n", "again, and nothing is wrong");
    assert_eq!(state(&cluster.status(), "c"), "joining");
    environment.ok(["dev", "kill-node", "c"]);
    environment.ok(["dev", "start-node", "c"]);
    cluster.until("it has joined again", |status| state(status, "c") == "ready");
    cluster.stop();
}
