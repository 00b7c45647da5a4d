//! Agents, servers and nodes that are killed, and services that do not become healthy.

use std::fs;
use std::time::{Duration, Instant};

use super::{SLEEPERS, pids};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, WAIT_TIMEOUT, all_healthy, kill, replicas};

#[test]
fn a_killed_agent_leaves_its_replicas_and_the_next_one_adopts_them() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let before = cluster.status();
    let running = cluster.running();
    let agent = &running["nodes"][0];
    kill(&agent["pid"]);
    let start = Instant::now();
    while cluster.running()["nodes"][0]["pid"] == agent["pid"] || cluster.running()["nodes"][0]["pid"].is_null() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "the agent was not started anew");
        std::thread::sleep(Duration::from_millis(20));
    }
    let after = cluster.until("all is healthy", all_healthy);
    assert_eq!(pids(&before), pids(&after), "no replica was restarted");
    cluster.stop();
}

#[test]
fn a_killed_leader_is_replaced_and_nothing_is_lost() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let before = cluster.status();
    let leader = before["leader"].as_str().unwrap().to_owned();
    let running = cluster.running();
    let servers = running["servers"].as_array().unwrap();
    let at = servers.iter().position(|server| server["name"] == *leader).unwrap();
    kill(&servers[at]["pid"]);
    // `icefield dev` restarts the server. Any server may be the leader afterwards.
    let start = Instant::now();
    while !cluster.running()["servers"][at]["pid"].is_u64()
        || cluster.running()["servers"][at]["pid"] == servers[at]["pid"]
    {
        assert!(start.elapsed() < WAIT_TIMEOUT, "the server was not started anew");
        std::thread::sleep(Duration::from_millis(20));
    }
    let after = cluster.until("a server leads", |status| status["leader"].is_string() && all_healthy(status));
    assert_eq!(before["revision"], after["revision"]);
    assert_eq!(pids(&before), pids(&after), "no replica was restarted");
    // The cluster accepts writes again.
    environment.ok(["apply".as_ref(), file.as_os_str(), "--yes".as_ref(), "-D".as_ref(), "replicas=5".as_ref()]);
    assert_eq!(replicas(&cluster.status()).len(), 5);
    cluster.stop();
}

#[test]
fn a_dead_nodes_replicas_start_elsewhere_and_it_comes_back() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    // A temporary directory would be deleted with the logs of the shutdown.
    let cluster = DevCluster::start(&environment, &file, Some(&environment.path("data")));
    environment.ok(["dev", "kill-node", "b"]);
    let status = cluster.until("its replica is healthy elsewhere", |status| {
        all_healthy(status) && replicas(status).iter().all(|replica| replica["node"] != "b")
    });
    let node = status["nodes"].as_array().unwrap().iter().find(|node| node["name"] == "b").unwrap().clone();
    assert_eq!(node["state"], "lost");
    let explained = environment.ok(["explain", "sleeper/1"]);
    assert!(explained.contains("node b is lost"), "{explained}");
    assert!(environment.ok(["events"]).contains("lost"));
    environment.ok(["dev", "start-node", "b"]);
    cluster.until("the node is back", |status| {
        status["nodes"].as_array().unwrap().iter().all(|node| node["state"] == "ready") && all_healthy(status)
    });
    let logs = cluster.directory().join("logs");
    let log = |process: &str| fs::read_to_string(logs.join(format!("{process}.log"))).unwrap();
    // Only the leader logs events, and any server may have been the leader.
    let of_servers = || ["s1", "s2", "s3"].map(log).concat();
    wait_for("the log to have the node's return", || of_servers().contains("node b: returned"));
    cluster.stop();

    let version = format!("version=\"{}\"", env!("CARGO_PKG_VERSION"));
    let assert_logged = |log: String, lines: &[&str]| {
        for line in lines {
            assert!(log.contains(line), "{line:?} is missing in:\n{log}");
        }
    };
    let start = format!("starting the server {version} name=\"s1\"");
    assert_logged(log("s1"), &[&start, "cluster membership", "the server has shut down"]);
    assert_logged(
        of_servers(),
        &["this server was elected leader", "following the leader", " applied: ", "node b: lost"],
    );
    assert!(!of_servers().contains("sleeper/"), "replicas would flood the log:\n{}", of_servers());
    let start = format!("starting the agent {version} node=a");
    assert_logged(log("node-a"), &[&start, "connected to a server", "applying generation", "the agent has shut down"]);
}

#[test]
fn a_bad_revision_rolls_back_automatically() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let good = cluster.status()["services"][0]["revision"].clone();
    let bad = environment.write("bad.star", &SLEEPERS.replace("exec sleep 1000", "exit 3"));
    let outcome = environment.run(["apply".as_ref(), bad.as_os_str(), "--yes".as_ref()]);
    assert_eq!(outcome.code, Some(3), "{outcome:#?}");
    assert!(outcome.stderr.contains("rolled back"), "{outcome:#?}");
    let status = cluster.until("all is healthy again", all_healthy);
    assert_eq!(status["services"][0]["revision"], good);
    cluster.stop();
}

#[test]
fn a_service_that_never_becomes_healthy_is_reported() {
    let environment = TestEnvironment::new();
    // Control characters in a spec must not reach the terminal.
    let command = "\"no-such-program\\x1b[2J\", \"-c\"";
    let file = environment.write("icefield.star", &SLEEPERS.replace("\"sh\", \"-c\"", command));
    let outcome = environment.run(["dev".as_ref(), file.as_os_str(), "--detach".as_ref(), "--timeout=15s".as_ref()]);
    assert!(matches!(outcome.code, Some(3 | 4)), "it has failed, or not ended yet: {outcome:#?}");
    assert!(outcome.stderr.contains("no-such-program\u{fffd}[2J"), "{outcome:#?}");
    let reported = environment.ok(["status"]);
    assert!(reported.contains("no-such-program\u{fffd}[2J") && !reported.contains('\u{1b}'), "{reported:?}");
    environment.ok(["dev", "--stop"]);
}
