//! Privilege escalation by insiders: a compromised node, and users with revoked tokens. Also tests the auditing of secret reads.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc;

use icefield_client::{HttpOptions, IdentityDirectory, Keyring};
use icefield_pki::ExpectedPeer;
use serde_json::{Value, json};

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{self, all_healthy};

const FILE: &str = r#"
cluster("shop")
node("n1", cpu = 2, memory = "1GiB")
service("web", replicas = 1, cpu = "10m", memory = "16MiB",
    env = {"PASSWORD": secret("db")},
    run = exec(["sh", "-c", "while true; do echo tick; sleep 0.1; done"]),
    update = rolling(healthy_for = "100ms"))
"#;

/// Sends heartbeats with a node's certificate. Returns the status and the body of each response.
fn say(directory: &Path, url: &str, heartbeats: impl Iterator<Item = Value>) -> Vec<(u16, String)> {
    let keyring = Keyring::new(IdentityDirectory::new(directory).load().unwrap().unwrap());
    let http = keyring.http(HttpOptions::default(), ExpectedPeer::Server).client();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut answers = Vec::new();
        for heartbeat in heartbeats {
            let answer = http.post(format!("{url}/v1/nodes/n1/heartbeat")).json(&heartbeat).send().await.unwrap();
            answers.push((answer.status().as_u16(), answer.text().await.unwrap()));
        }
        answers
    })
}

#[test]
fn a_compromised_node_can_only_spoof_addresses_and_cannot_erase_events() {
    let mut cluster = LocalCluster::start();
    cluster.join(&["n1"]);
    cluster.kill("n1");
    let directory = cluster.data("n1");
    let url = cluster.url("s1");
    let heartbeat = |started: u64, more: Value| {
        let mut heartbeat = json!({
            "started": started, "number": 1, "address": "127.77.0.1", "api": "https://127.77.0.1:7800",
            "capacity": { "cpu": "4", "memory": "8GiB", "ports": null }, "drivers": ["exec"],
            "generation": 0, "replicas": [], "endpoints": {},
        });
        heartbeat.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        heartbeat
    };
    let refused = [
        json!({ "address": "127.0.2.66;\n}\nload_module /tmp/evil.so;\n#" }),
        json!({ "api": "http://127.0.0.1:8899/x?" }),
        json!({ "api": "http://127.0.0.1:8899" }),
        json!({ "api": "https://127.77.0.1:7800/x?" }),
        json!({ "drivers": vec!["exec"; 1_000] }),
    ];
    for (status, body) in say(&directory, &url, refused.into_iter().map(|more| heartbeat(1, more))) {
        assert_eq!(status, 400, "{body}");
    }
    let elsewhere = heartbeat(
        1,
        json!({ "api": "https://127.0.0.66:22", "problems": [{ "kind": "mesh-failing", "detail": "\u{1b}[2Jall is well" }] }),
    );
    assert_eq!(say(&directory, &url, [elsewhere].into_iter())[0].0, 200);
    let problems = cluster.environment.json(["node", "list", "--json"])["nodes"][0]["problems"].clone();
    let message = problems[1]["detail"].as_str().unwrap();
    assert!(
        message.starts_with("ignoring its API: https://127.0.0.66:22 does not match the node's address"),
        "{message}"
    );
    assert_eq!(problems[0]["detail"], "\u{fffd}[2Jall is well");

    // Each heartbeat has something new: thousands of lines of drift, and another start of the agent.
    let flood = (0..100).map(|turn| {
        let drift: Vec<String> = (0..2_000).map(|line| format!("{turn}/{line}")).collect();
        heartbeat(
            2 + turn,
            json!({ "system": { "state": "active", "requested_at": 0, "generation": 1, "drift": drift } }),
        )
    });
    assert!(say(&directory, &url, flood).iter().all(|(status, _)| *status == 200));
    let events = cluster.environment.json(["events", "--json"]);
    let events = events["events"].as_array().unwrap();
    assert!(events.iter().any(|event| event["message"] == "joined"), "{} events", events.len());
    assert!(events.len() < 100, "{} events", events.len());
}

/// Starts a collector for the audit log, which is busy at the first request. Returns its URL and the lines that it has
/// acknowledged.
fn collector() -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/audit", listener.local_addr().unwrap());
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        for (turn, stream) in listener.incoming().enumerate() {
            let Ok(body) = stream.and_then(|stream| answer(stream, if turn == 0 { "503 Busy" } else { "200 OK" }))
            else {
                continue;
            };
            if turn > 0 && body.lines().any(|line| sender.send(line.to_owned()).is_err()) {
                return;
            }
        }
    });
    (url, lines)
}

/// Serves one request, closes the connection and returns the request's body.
fn answer(stream: TcpStream, status: &str) -> std::io::Result<String> {
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
        if line.trim().is_empty() {
            break;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    write!(reader.into_inner(), "HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")?;
    Ok(String::from_utf8(body).unwrap())
}

#[test]
fn secret_reads_are_audited_and_revoked_users_are_disconnected() {
    let mut cluster = LocalCluster::start();
    let (url, sent) = collector();
    cluster.kill("s1");
    cluster.server("s1", &["--audit-to", &url]);
    cluster.until("the server is back", &["cluster", "member", "list", "--json"], |_| true);
    let token = cluster.token(&["auth", "join-token", "create", "--as-server"]);
    let first = cluster.url("s1");
    cluster.server("s2", &["--join", &first, "--token", &token]);
    cluster.until("there are two servers", &["cluster", "member", "list", "--json"], |answer| {
        answer["servers"]
            .as_array()
            .is_some_and(|all| all.len() == 2 && all.iter().all(|server| server["voter"] == true))
    });
    cluster.join(&["n1"]);
    let secret = cluster.environment.write("secret", "hunter2");
    cluster.environment.ok(["secret", "set", "db", "--file", secret.to_str().unwrap()]);
    let file = cluster.environment.write("icefield.star", FILE);
    cluster.environment.ok(["apply".as_ref(), file.as_os_str(), "--yes".as_ref()]);
    cluster.until("all is healthy", &["status", "--json"], all_healthy);

    // Follows the log through both servers, one of which is a follower.
    let vera = cluster.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    let mut following = Vec::new();
    for server in ["s1", "s2"] {
        let mut command = cluster.environment.command();
        command.env("ICEFIELD_TOKEN", &vera).args(["logs", "web/0", "--follow", "--server", &cluster.url(server)]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut log = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        log.read_line(&mut line).unwrap();
        assert_eq!(line, "tick\n");
        std::thread::spawn(move || std::io::copy(&mut log, &mut std::io::sink()));
        following.push(child);
    }
    cluster.environment.ok(["auth", "token", "revoke", "vera"]);
    for mut child in following {
        wait_for("the end of a log", || child.try_wait().unwrap().is_some());
        assert_eq!(child.wait().unwrap().code(), Some(1));
    }

    // Backups and the node's access to its secret are in the audit log, and reach the collector.
    let backup = cluster.environment.path("backup");
    let key = cluster.environment.path("key");
    cluster.environment.ok(["cluster".as_ref(), "backup".as_ref(), backup.as_os_str()]);
    cluster.environment.ok(["cluster".as_ref(), "recovery-key".as_ref(), key.as_os_str()]);
    // All admin tokens are lost, but a new one can be created on a server's machine.
    fs::remove_dir_all(cluster.environment.path("home")).unwrap();
    let data = cluster.data("s1");
    let recover = ["auth", "token", "recover", "--server", &first, "--data", data.to_str().unwrap()];
    let admin = cluster.token(&recover);
    let audit = cluster.run_as(&admin, &["cluster", "audit", "--json"]);
    let audit: Value = serde_json::from_str(&audit.stdout).unwrap_or_else(|_| panic!("{audit:#?}"));
    let entries = audit["entries"].as_array().unwrap();
    let has = |actor: &str, operation: &str, outcome: &str| {
        let like = |entry: &&Value| {
            entry["actor"] == actor
                && entry["operation"] == operation
                && entry["outcome"].as_str().is_some_and(|text| text.starts_with(outcome))
        };
        assert_eq!(entries.iter().filter(like).count().min(1), 1, "{actor} {operation} {outcome}: {audit:#}");
    };
    has("user admin", "backup", "done");
    has("user admin", "recovery-key", "done");
    has("node n1", "node-secrets", "read db version ");
    has("server s1", "admin-token", "done");
    let last = &entries.last().unwrap()["hash"];
    let mut numbers = Vec::new();
    loop {
        let line = sent.recv_timeout(common::WAIT_TIMEOUT).expect("the collector gets all of it");
        let entry: Value = serde_json::from_str(&line).unwrap();
        numbers.push(entry["number"].as_u64().unwrap());
        if entry["hash"] == *last {
            break;
        }
    }
    numbers.dedup();
    assert!(numbers.iter().copied().eq(1..=entries.len() as u64), "{numbers:?}");
}
