//! Agents, servers and nodes that are killed, and services that do not become healthy.

use std::time::{Duration, Instant};

use super::{SLEEPERS, pids};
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
    let cluster = DevCluster::start(&environment, &file, None);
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
    cluster.stop();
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
