//! Access to a dev cluster by other commands and other users.

use std::fs;

use serde_json::{Value, json};

use super::{SLEEPERS, pids};
use crate::common::{DevCluster, TestEnvironment, all_healthy, replicas, request_with};

#[test]
fn other_commands_discover_the_dev_cluster() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let text = environment.ok(["status"]);
    assert!(text.contains("sleeper/2") && text.contains("3/3"), "{text}");
    let same = environment.run(["plan".as_ref(), file.as_os_str(), "--json".as_ref()]);
    assert_eq!(same.code, Some(0), "{same:#?}");
    let more = ["plan".as_ref(), file.as_os_str(), "-D".as_ref(), "replicas=6".as_ref(), "--json".as_ref()];
    let more = environment.run(more);
    assert_eq!(more.code, Some(2));
    let report: Value = serde_json::from_str(&more.stdout).unwrap();
    assert_eq!(report["placement"]["sleeper"].as_object().unwrap().len(), 6);
    assert!(
        report["changes"]
            .as_array()
            .unwrap()
            .iter()
            .any(|change| change["kind"] == "service" && change["name"] == "sleeper")
    );
    let logs = environment.ok(["logs", "sleeper/0"]);
    assert!(logs.contains("started as 0"), "{logs}");
    let json: Value = serde_json::from_str(&environment.ok(["logs", "sleeper/0", "--json"])).unwrap();
    assert_eq!((&json["replica"], &json["line"]), (&json!("sleeper/0"), &json!("started as 0")));
    let all = environment.ok(["logs", "sleeper"]);
    assert!(all.contains("sleeper/2 started as 2"), "{all}");
    assert!(environment.ok(["explain", "sleeper"]).contains("sleeper/0 is on"));
    let unknown = environment.run(["explain", "sleper"]);
    assert_eq!(unknown.code, Some(1));
    assert!(unknown.stderr.contains("sleeper"), "{unknown:#?}");
    let drained = environment.ok(["node", "drain", "a"]);
    assert!(drained.contains("draining"), "{drained}");
    cluster.until("the node is empty", |status| {
        all_healthy(status) && replicas(status).iter().all(|replica| replica["node"] != "a")
    });
    cluster.stop();
}

#[test]
fn an_operator_leaves_a_note_and_reads_what_one_server_has() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    environment.ok(["events", "add", "deploying 42"]);
    let events = environment.ok(["events", "-n", "50"]);
    assert!(events.lines().any(|line| line.contains("operator") && line.ends_with("deploying 42")), "{events}");
    let bad = environment.run(["events", "add", "two\nlines"]);
    assert!(bad.code == Some(1) && bad.stderr.contains("one line"), "{bad:#?}");
    for command in [&["status"][..], &["events"], &["cluster", "history"], &["explain", "sleeper"], &["node", "list"]] {
        let outcome = environment.run(command.iter().chain(&["--stale"]));
        assert_eq!(outcome.code, Some(0), "{outcome:#?}");
        assert!(outcome.stderr.contains("This may be out of date"), "{outcome:#?}");
    }
    let json = environment.json(["status", "--stale", "--json"]);
    assert!(json["stale"]["version"].is_u64(), "{json:#}");
    let now = environment.run(["status"]);
    assert!(!now.stderr.contains("out of date"), "{now:#?}");
    cluster.stop();
}

#[test]
fn a_second_cluster_on_the_same_data_is_refused() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let data = environment.path("data");
    let cluster = DevCluster::start(&environment, &file, Some(&data));
    let second = environment.run(["dev".as_ref(), file.as_os_str(), "--data".as_ref(), data.as_os_str()]);
    assert_eq!(second.code, Some(1));
    assert!(second.stderr.contains("is already running"), "{second:#?}");
    cluster.stop();
}

#[test]
fn bad_requests_change_nothing() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let before = cluster.status();
    let api = before["api"].as_str().unwrap();
    let authorization = cluster.authorization();
    let spec = |change: Value| {
        let mut spec = environment.json(["check".as_ref(), file.as_os_str(), "--json".as_ref()]);
        let target = spec.as_object_mut().unwrap();
        target.extend(change.as_object().unwrap().clone());
        json!({ "spec": spec }).to_string()
    };
    let cases = [
        ("POST", "/v1/apply", "this is no JSON".to_owned(), 400),
        ("POST", "/v1/apply", "{\"spec\":".to_owned(), 400),
        ("POST", "/v1/apply", "{}".to_owned(), 400),
        ("POST", "/v1/apply", spec(json!({ "schema": 99 })), 422),
        ("POST", "/v1/apply", spec(json!({ "nodes": {} })), 422),
        ("POST", "/v1/apply", spec(json!({ "cluster": "other" })), 409),
        ("POST", "/v1/plan", "[]".to_owned(), 400),
        ("POST", "/v1/nodes/a", "\"explode\"".to_owned(), 400),
        ("POST", "/v1/nodes/NoSuch/heartbeat", "{}".to_owned(), 400),
        ("POST", "/v1/nodes/nobody", "\"drain\"".to_owned(), 404),
        ("GET", "/v1/services/nobody/explain", String::new(), 404),
        ("GET", "/v1/nothing", String::new(), 404),
        ("DELETE", "/v1/status", String::new(), 405),
    ];
    for (method, path, body, expected) in cases {
        let (code, answer) = request_with(&format!("{api}{path}"), method, &authorization, &body);
        assert_eq!(code, expected, "{method} {path} {body}: {answer}");
        let answer: Value = serde_json::from_str(&answer).unwrap_or_else(|_| panic!("{method} {path}: {answer}"));
        assert!(answer["message"].as_str().unwrap().len() > 5, "{answer}");
    }
    // An incomplete request that stays open must not block others.
    let host = api.strip_prefix("http://").unwrap();
    let mut half = std::net::TcpStream::connect(host).unwrap();
    std::io::Write::write_all(&mut half, b"POST /v1/apply HTTP/1.1\r\nContent-Le").unwrap();
    let after = cluster.status();
    drop(half);
    assert_eq!(before["revision"], after["revision"]);
    assert_eq!(pids(&before), pids(&after));
    cluster.stop();
}

/// Another user of the machine can reach the ports, but has another home directory.
#[test]
fn a_dev_cluster_requires_its_token() {
    use std::os::unix::fs::PermissionsExt as _;
    let environment = TestEnvironment::new();
    let mut other = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let running = cluster.running();
    let api = running["servers"][0]["api"].as_str().unwrap();
    let mode = |name: &str| fs::metadata(cluster.directory().join(name)).unwrap().permissions().mode() & 0o777;
    // Under root, replicas may run as other users, who must be able to traverse the directory.
    let directory = if rustix::process::geteuid().is_root() { 0o711 } else { 0o700 };
    assert_eq!((mode("."), mode("token"), mode("dev.json")), (directory, 0o600, 0o600));
    assert_eq!((mode("servers"), mode("logs")), (0o700, 0o700));
    let token = fs::read_to_string(cluster.directory().join("token")).unwrap();
    for process in cluster.processes() {
        assert!(!process.contains(token.trim()), "others can read this: {process}");
    }

    for command in [&["status"][..], &["logs", "sleeper"], &["apply", file.to_str().unwrap(), "--yes"]] {
        let refused = other.run(command.iter().chain(&["--server", api]));
        assert!(refused.stderr.contains("restricted to the user who started it"), "{refused:#?}");
        assert_eq!(refused.code, Some(1));
    }
    let agent = ["agent", "--node", "a", "--address", "127.0.0.1", "--data", "agent", "--server", api];
    let refused = other.run(agent);
    assert!(refused.code == Some(1) && refused.stderr.contains("requires a token"), "{refused:#?}");
    let rebound = request_with(&format!("{api}/v1/status"), "GET", "Origin: http://evil.example\r\n", "");
    assert_eq!(rebound.0, 403);

    assert_eq!(environment.ok(["dev", "token"]), token);
    environment.ok(["status", "--server", api]);
    environment.ok(["status", "--server", &api.replace("127.0.0.1", "localhost")]);
    assert!(environment.ok(["logs", "sleeper/0"]).contains("started as 0"));
    other.set("ICEFIELD_TOKEN", token);
    other.ok(["status", "--server", api]);
    let elsewhere = other.run(["status", "--server", "http://10.9.9.9:7700"]);
    assert!(elsewhere.stderr.contains("use https://10.9.9.9:7700"), "{elsewhere:#?}");
    cluster.stop();
}
