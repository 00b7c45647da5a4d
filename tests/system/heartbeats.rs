//! Heartbeat streams from agents to the leader, in a small fleet with TLS.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use icefield_api::Alive;
use icefield_client::{Client, HeartbeatStream, HttpOptions, IdentityDirectory, Keyring};
use icefield_lab::require;
use icefield_pki::ExpectedPeer;
use icefield_spec::{Name, Timestamp};

use crate::common::secure::{LocalCluster, wait_for};

/// Returns true if the agent of `node` sends anything to the server at `address` within a second and a half.
fn talks_to(cluster: &LocalCluster, node: &str, address: &str) -> bool {
    let sockets = Command::new("ss").args(["-HOtinp", "dst", address]).output().unwrap().stdout;
    let own = format!("pid={},", cluster.pid(node));
    String::from_utf8_lossy(&sockets).lines().filter(|socket| socket.contains(&own)).any(|socket| {
        let millis = socket.split_whitespace().find_map(|field| field.strip_prefix("lastsnd:"));
        millis.map_or(0, |millis| millis.parse().unwrap()) < 1_500
    })
}

#[test]
fn agents_connect_to_the_leader_and_survive_a_stalled_one() {
    require::program("ss");
    let mut cluster = LocalCluster::start();
    let nodes = ["n1", "n2", "n3", "n4"];
    cluster.add_server("s2");
    cluster.add_server("s3");
    for node in nodes {
        let token = cluster.token(&["auth", "join-token", "create", "--node", node]);
        cluster.agent(node, &["s1", "s2", "s3"], &["--join", &token]);
    }
    cluster.wait_for_heartbeat(&nodes);
    let addresses = ["s1", "s2", "s3"].map(|server| cluster.address(server));
    let all_talk_to = |wanted: &dyn Fn([bool; 3]) -> bool| {
        nodes.iter().all(|node| wanted(addresses.each_ref().map(|address| talks_to(&cluster, node, address))))
    };
    wait_for("all at the first leader", || all_talk_to(&|servers| servers == [true, false, false]));
    let pid = cluster.pid("s1").to_string();
    let signal = |signal: &str| assert!(Command::new("kill").args([signal, &pid]).status().unwrap().success());
    signal("-STOP");
    // This is longer than the lease.
    sleep(Duration::from_secs(4));
    let is_at = |server: usize| all_talk_to(&|[_, second, third]| [second, third] == [server == 2, server == 3]);
    wait_for("all at the next leader", || is_at(2) || is_at(3));
    signal("-CONT");
    let events = cluster.environment.json(["events", "--json"]);
    let is_lost = |event: &serde_json::Value| event["message"].as_str().unwrap().starts_with("lost");
    assert!(!events["events"].as_array().unwrap().iter().any(is_lost), "{events:#}");
    cluster.kill("n4");
    cluster.until("a dead node is lost", &["events", "--json"], |events| {
        events["events"].as_array().is_some_and(|events| events.iter().any(is_lost))
    });
}

/// Opens a stream with the certificate of a node whose agent is dead. Returns the error for its first heartbeat after `exclude`.
fn rejection_after(exclude: impl FnOnce(&LocalCluster)) -> String {
    let mut cluster = LocalCluster::start();
    cluster.join(&["n1"]);
    cluster.kill("n1");
    let keyring = Keyring::new(IdentityDirectory::new(cluster.data("n1")).load().unwrap().unwrap());
    let options = HttpOptions { idle: Duration::from_secs(600), ..HttpOptions::default() };
    let client = Client::over(keyring.http(options, ExpectedPeer::Server), [cluster.url("s1")]);
    // An agent that started after a removal may rejoin, so this one can only be rejected for its certificate.
    let node = Name::new("n1").unwrap();
    let alive = Alive::new(Timestamp::from_millis(4_000_000_000_000), 1);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let mut stream = HeartbeatStream::default();
    wait_for("a stream", || runtime.block_on(stream.send(&client, &node, &alive)).is_ok() && stream.is_open());
    exclude(&cluster);
    runtime.block_on(stream.send(&client, &node, &alive)).unwrap_err().to_string()
}

#[test]
fn an_open_connection_of_a_removed_machine_is_denied() {
    let refusal = rejection_after(|cluster| drop(cluster.environment.ok(["node", "remove", "n1", "--force"])));
    assert!(refusal.contains("no longer valid"), "{refusal}");
}

#[test]
fn an_open_connection_of_a_machine_excluded_from_a_rotation_is_denied() {
    let refusal = rejection_after(|cluster| {
        cluster.environment.ok(["auth", "ca", "rotate", "--spread", "0s"]);
        for phase in ["distributing", "renewing"] {
            cluster.until("it waits only for n1", &["auth", "ca", "status", "--json"], |answer| {
                answer["phase"] == phase && answer["waits_for"] == serde_json::json!(["node/n1"])
            });
            cluster.environment.ok(["auth", "ca", "rotate", "--finish", "--yes"]);
        }
    });
    assert!(refusal.contains("the CA that issued this machine's certificate was replaced"), "{refusal}");
}

#[test]
fn a_duplicate_agent_starts_a_singleton_only_after_the_first_has_stopped() {
    let mut cluster = LocalCluster::start();
    cluster.join(&["n1"]);
    let seconds = format!("100{}.5", std::process::id());
    let service =
        format!("service(\"one\", run = exec([\"sleep\", \"{seconds}\"]), memory = \"16MiB\", singleton = True)");
    let file = format!("cluster(\"twice\")\nnode(\"n1\", cpu = 1, memory = \"1GiB\")\n{service}\n");
    cluster.environment.ok(["apply", cluster.environment.write("icefield.star", &file).to_str().unwrap(), "--yes"]);
    let running = || {
        let commands =
            fs::read_dir("/proc").unwrap().flatten().flat_map(|entry| fs::read(entry.path().join("cmdline")));
        commands.filter(|command| command.ends_with(format!("sleep\0{seconds}\0").as_bytes())).count()
    };
    wait_for("the first process", || running() == 1);
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    // It has the directory and the address of n2, and the name of n1.
    let mut second = cluster.agent_arguments("n2", &["s1"], &["--join", &token]);
    second[2] = "n1".into();
    cluster.spawn("n2", second);
    wait_for("the process of the second agent", || {
        let has_started = cluster.read_log("n2").contains("started replica=one/0");
        assert!(running() <= 1, "it runs twice");
        has_started
    });
}
