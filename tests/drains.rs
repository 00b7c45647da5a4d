//! A drain first lists the replicas that it takes down, and then the ones that it waits for.

use serde_json::{Value, json};

use crate::common::{DevCluster, TestEnvironment, all_healthy, replicas, service};

/// A database whose data is on its node, a daemon, and a service that can run anywhere.
const STORE: &str = r#"
cluster("test")
for name in ["a", "b"]:
    node(name, cpu = 2, memory = "1GiB")
service("db", run = exec(["sleep", "1000"]), cpu = "10m", memory = "16MiB", volumes = {"data": volume()})
service("log", run = exec(["sleep", "1000"]), daemon = True, cpu = "10m", memory = "16MiB")
service("web", run = exec(["sleep", "1000"]), replicas = 2, cpu = "10m", memory = "16MiB", spread = [spread("node")])
"#;

/// A service with two replicas. A node takes at most `most` of them.
const SPREAD: &str = r#"
cluster("test")
for name in ["a", "b"]:
    node(name, cpu = 2, memory = "1GiB")
service("web",
    run = exec(["sleep", "1000"]), replicas = 2, cpu = "10m", memory = "16MiB",
    spread = [spread("node", max = var("most", default = 1))])
"#;

fn state(status: &Value, node: &str) -> Value {
    status["nodes"].as_array().unwrap().iter().find(|found| found["name"] == *node).unwrap()["state"].clone()
}

#[test]
fn draining_a_database_requires_confirmation() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", STORE);
    let cluster = DevCluster::start(&environment, &file, None);
    let before = cluster.status();
    let home = service(&before, "db")["replicas"][0]["node"].as_str().unwrap();
    let other = if home == "a" { "b" } else { "a" };

    let unasked = environment.run(["node", "drain", home]);
    assert_eq!(unasked.code, Some(1), "{unasked:#?}");
    assert!(unasked.stderr.contains("--yes"), "{unasked:#?}");
    let down = format!("will be down until `icefield node uncordon {home}`: its volumes are on {home}");
    let reported = |what: &str, outcome: &str| {
        let mut lines = unasked.stdout.lines();
        assert!(lines.any(|line| line.contains(what) && line.contains(outcome)), "{what} {outcome}: {unasked:#?}");
    };
    reported("db/0", &down);
    reported("log/", "this node's daemon replica");
    reported("web/", &format!("moves to {other}"));
    let preview = environment.json(["node", "drain", home, "--dry-run", "--json"]);
    let rows = preview["replicas"].as_array().unwrap();
    let db = rows.iter().find(|row| row["replica"] == "db/0").unwrap();
    assert_eq!((&db["outcome"], &db["reason"]), (&json!("stops"), &json!("volumes")), "{preview:#}");
    let after = cluster.status();
    assert_eq!(state(&after, home), "ready");
    assert_eq!(service(&after, "db"), service(&before, "db"), "nobody has agreed, so it runs on");

    let drained = environment.ok(["node", "drain", home, "--yes", "--wait"]);
    assert!(drained.trim_end().ends_with(&format!("node {home} is empty")), "{drained}");
    cluster.until("web is where it was said to go", |status| {
        service(status, "web")["replicas"].as_array().unwrap().iter().all(|replica| replica["node"] == *other)
    });
    environment.ok(["cluster", "silence", "service/db", "--for", "1h"]);
    let check = environment.run(["status", "db", "--check"]);
    assert!(check.code == Some(3) && check.stdout.contains("service/db are silenced until"), "{check:#?}");
    environment.ok(["status", "web", "--check=page"]);
    assert_eq!(environment.run(["cluster", "silence", "--for", "48h"]).code, Some(1));
    environment.ok(["cluster", "silence", "service/db", "--for", "0s"]);
    assert!(!environment.ok(["status"]).contains("silenced"));
    // This drain takes nothing down, so no confirmation is needed.
    environment.ok(["node", "uncordon", home]);
    let status = cluster.until("all is back", all_healthy);
    assert_eq!(service(&status, "db")["replicas"][0]["node"], *home);
    environment.ok(["node", "drain", other]);
    cluster.stop();
}

#[test]
fn a_blocked_drain_reports_the_cause_and_times_out() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SPREAD);
    let cluster = DevCluster::start(&environment, &file, None);
    let late = environment.run(["node", "drain", "a", "--wait", "--timeout", "1s"]);
    assert_eq!(late.code, Some(4), "{late:#?}");
    assert!(late.stdout.contains("cannot be evicted: spread node max 1 excludes b ("), "{late:#?}");
    assert!(
        late.stderr.contains("node a is not empty after") && late.stderr.contains("the drain continues"),
        "{late:#?}"
    );
    assert!(late.stderr.contains("cannot be evicted: spread node max 1"), "{late:#?}");
    let status = cluster.status();
    assert!(all_healthy(&status) && state(&status, "a") == "draining", "{status:#}");
    // The named rule was really the reason: without it, the drain finishes.
    environment.ok(["apply", file.to_str().unwrap(), "--yes", "-D", "most=2"]);
    let drained = environment.ok(["node", "drain", "a", "--wait", "--timeout", "60s"]);
    assert!(drained.trim_end().ends_with("node a is empty"), "{drained}");
    assert!(replicas(&cluster.status()).iter().all(|replica| replica["node"] == "b"));
    cluster.stop();
}
