//! Conditions: full disks and unreachable servers are reported in the status and in events, once each.

use std::time::Duration;

use icefield_lab::SmallDisk;
use serde_json::Value;

use crate::common::secure::LocalCluster;

fn has(answer: &Value, subject: &str, kind: &str) -> bool {
    let mut conditions = answer["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["subject"] == subject && condition["kind"] == kind)
}

/// Returns the number of a machine's events that contain this text.
fn events(cluster: &LocalCluster, subject: &str, text: &str) -> usize {
    let answer = cluster.environment.json(["events", "--json"]);
    let events = answer["events"].as_array().unwrap().iter();
    events.filter(|event| event["subject"] == subject && event["message"].as_str().unwrap().contains(text)).count()
}

/// Returns the nodes of a service's replicas.
fn nodes(cluster: &LocalCluster, service: &str) -> Vec<String> {
    let status = cluster.environment.json(["status", service, "--json"]);
    let replicas = status["services"][0]["replicas"].as_array().unwrap().iter();
    replicas.filter_map(|replica| Some(replica["node"].as_str()?.to_owned())).collect()
}

#[test]
fn a_node_with_a_full_disk_gets_no_new_replicas_until_there_is_space() {
    let mut cluster = LocalCluster::start();
    let disk = SmallDisk::mount(&cluster.data("n2"), "60m");
    for node in ["n1", "n2", "n3"] {
        let token = cluster.token(&["auth", "join-token", "create", "--node", node]);
        cluster.agent(node, &["s1"], &["--join", &token]);
    }
    cluster.wait_for_heartbeat(&["n1", "n2", "n3"]);
    let file = |services: &str| {
        let nodes = ["n1", "n2", "n3"].map(|node| format!("node(\"{node}\", cpu = 1, memory = \"1GiB\")\n"));
        let text = format!("cluster(\"shop\")\n{}{services}", nodes.concat());
        cluster.environment.write("icefield.star", &text).display().to_string()
    };
    let web = "service(\"web\", run = exec([\"sleep\", \"1000\"]), replicas = 3, cpu = \"100m\")\n";
    cluster.environment.ok(["apply", "--yes", &file("")]);

    // The full disk is not detected yet, so a replica may be placed on the node but cannot stay there.
    disk.fill();
    cluster.environment.ok(["apply", "--yes", &file(web)]);
    let on = nodes(&cluster, "web");
    assert!(on.len() == 3 && !on.contains(&"n2".to_owned()), "{on:?}");

    cluster
        .until("the disk is known to be full", &["status", "--json"], |status| has(status, "node/n2", "disk-pressure"));
    let reported = cluster.environment.ok(["status"]);
    assert!(reported.contains("node n2 has a full disk") && reported.contains("2/3 nodes ready"), "{reported}");
    let listed = cluster.environment.ok(["node", "list"]);
    assert!(listed.lines().any(|line| line.starts_with("n2") && line.contains("disk full")), "{listed}");

    let tied = "service(\"own\", run = exec([\"sleep\", \"1000\"]), require = {\"node\": \"n2\"})\n";
    cluster.environment.ok(["apply", "--yes", "--no-wait", "--allow-unplaced", &file(&format!("{web}{tied}"))]);
    let explained = cluster.environment.ok(["explain", "own"]);
    assert!(explained.contains("free up space on the disk of n2"), "{explained}");

    disk.empty();
    cluster.until("it takes replicas again", &["status", "own", "--json"], |status| {
        status["services"][0]["healthy"] == 1 && !has(status, "node/n2", "disk-pressure")
    });
    assert_eq!(events(&cluster, "node n2", "disk is nearly full"), 1);
    assert_eq!(events(&cluster, "node n2", "disk has free space again"), 1);
}

#[test]
fn unreachable_servers_and_full_server_disks_are_reported() {
    let mut cluster = LocalCluster::start();
    let disk = SmallDisk::mount(&cluster.data("s2"), "128m");
    for server in ["s2", "s3"] {
        let url = cluster.url("s1");
        let token = cluster.token(&["auth", "join-token", "create", "--as-server"]);
        cluster.server(server, &["--join", &url, "--token", &token]);
        cluster.until("it votes", &["cluster", "member", "list", "--json"], |answer| {
            let mut servers = answer["servers"].as_array().into_iter().flatten();
            servers.any(|one| one["name"] == server && one["voter"] == true && one["reachable"] == true)
        });
    }

    cluster.kill("s3");
    cluster.until("its silence is told of", &["status", "--json"], |status| has(status, "server/s3", "server-lost"));
    let reported = cluster.environment.ok(["status"]);
    assert!(reported.contains("server s3 does not respond") && reported.contains("quorum at risk"), "{reported}");
    std::thread::sleep(Duration::from_secs(3));
    let log = cluster.read_log("s1");
    assert!(log.lines().filter(|line| line.contains("s3")).count() < 10 && !log.contains('\u{1b}'), "{log}");
    cluster.server("s3", &[]);
    cluster.until("it is back", &["status", "--json"], |status| !has(status, "server/s3", "server-lost"));
    cluster.until("that is told of", &["events", "--json"], |_| events(&cluster, "server s3", "responding again") == 1);
    assert_eq!(events(&cluster, "server s3", "not responding"), 1);

    disk.fill();
    cluster.until("its full disk is told of", &["cluster", "member", "list", "--json"], |answer| {
        has(answer, "server/s2", "disk-pressure")
    });
    let listed = cluster.environment.ok(["cluster", "member", "list"]);
    assert!(listed.lines().any(|line| line.starts_with("s2") && line.contains("disk full")), "{listed}");
    assert!(cluster.environment.ok(["status"]).contains("server s2 has a full disk"));

    // The two remaining servers could commit if both had space.
    cluster.kill("s3");
    let refused = cluster.environment.run(["events", "add", "a note"]);
    assert_ne!(refused.code, Some(0));
    assert!(refused.stderr.contains("the disk of server s2 is nearly full (0 MiB free at "), "{refused:#?}");
    disk.empty();
    cluster.until("changes are taken again", &["cluster", "member", "list", "--json"], |answer| {
        !has(answer, "server/s2", "disk-pressure")
    });
    cluster.environment.ok(["events", "add", "another note"]);
}
