//! Machines that join a pool by their seeds. They are processes here; `tests/platforms/vms/machines.rs` boots real ones.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use icefield_api::{EnrollRequest, ErrorCode};
use icefield_client::{Client, ClientError, Http, HttpOptions};
use icefield_pki::{Identity, JoinToken, KeyPair, joining_config};
use icefield_provision::boot::ClockCheck;
use icefield_spec::{MachineFacts, Millis, Timestamp};
use serde_json::Value;

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{all_healthy, get, replicas};

const FILE: &str = r#"
cluster("shop", lease = "10s")
base("std", root = "root.tar")
pool("web", count = 40, base = "std", cpu = 1, memory = "1GiB")
pool("db", count = 2, base = "std", cpu = 1, memory = "1GiB", labels = {"zone": "declared"})
"#;

fn start() -> LocalCluster {
    let cluster = LocalCluster::start();
    apply(&cluster, "");
    cluster
}

fn apply(cluster: &LocalCluster, more: &str) {
    let file = cluster.environment.write("icefield.star", &format!("{FILE}{more}"));
    cluster.environment.ok(["apply", "--yes", "--no-wait", file.to_str().unwrap()]);
}

/// Starts the machine `name` with the seed in a directory of `seeds`. Its disk and its DMI data are directories of the same name.
fn boot(cluster: &mut LocalCluster, name: &str, seed: &str) {
    let at = |path: String| cluster.environment.path(&path).into_os_string();
    let mut arguments = ["machine", "join", "--no-setup", "--port", "0"].map(Into::into).to_vec();
    arguments.extend([
        "--seed".into(),
        at(format!("seeds/{seed}/seed.json")),
        "--dmi".into(),
        at(format!("dmi/{name}")),
    ]);
    arguments.extend(["--data".into(), cluster.data(name).into()]);
    cluster.spawn(name, arguments);
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}

fn wait_for_output(cluster: &LocalCluster, name: &str, text: &str, times: usize) {
    wait_for(&format!("{name} to say {text:?}"), || cluster.read_log(name).matches(text).count() >= times);
}

fn node(cluster: &LocalCluster, name: &str) -> Value {
    let answer = cluster.environment.json(["node", "list", "--json"]);
    answer["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name).unwrap().clone()
}

fn request(token: &JoinToken, name: Option<&str>, zone: &str) -> EnrollRequest {
    EnrollRequest {
        token: token.reveal(),
        request: KeyPair::generate().unwrap().request().unwrap(),
        identity: name.map(|name| Identity::Node(name.parse().unwrap())),
        facts: Some(MachineFacts { cores: 4, memory_mib: 8_192, disk_gib: 80, zone: Some(zone.into()) }),
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

/// Sends all requests concurrently. Returns the assigned name or the error for each.
fn enroll(cluster: &LocalCluster, requests: &[EnrollRequest]) -> Vec<String> {
    block_on(futures_util::future::join_all(requests.iter().map(|request| async {
        let authority = request.token.parse::<JoinToken>().unwrap().authority();
        let client =
            Client::over(Http::new(HttpOptions::default(), Some(joining_config(authority))), [cluster.url("s1")]);
        match client.enroll(request).await {
            Ok(answer) => answer.identity.name().to_string(),
            Err(ClientError::Rejected(body)) if body.code != ErrorCode::Internal => body.message,
            Err(error) => panic!("{error}"),
        }
    })))
}

fn pool_token(cluster: &LocalCluster, pool: &str, limit: &str, valid: &str) -> JoinToken {
    cluster.token(&["auth", "join-token", "create", "--pool", pool, "--limit", limit, "--ttl", valid]).parse().unwrap()
}

#[test]
fn machines_that_join_at_once_get_the_next_names_up_to_the_limit() {
    let cluster = start();
    let token = pool_token(&cluster, "web", "30", "1h");
    let requests: Vec<EnrollRequest> = (0..33).map(|_| request(&token, None, "a")).collect();
    let answers = enroll(&cluster, &requests);
    let names: BTreeSet<&String> = answers.iter().filter(|answer| answer.starts_with("web-")).collect();
    assert_eq!(names.len(), 30, "{answers:?}");
    assert_eq!(answers.iter().filter(|answer| answer.contains("reached its use limit")).count(), 3, "{answers:?}");
    assert!(cluster.environment.ok(["auth", "join-token", "list"]).contains("30 of 30"));

    // A retry gets the same response, until another machine has taken the name.
    let first = answers.iter().position(|answer| answer.starts_with("web-")).unwrap();
    let name = answers[first].as_str();
    let repeated = &requests[first..=first];
    assert_eq!(enroll(&cluster, repeated), [name]);
    cluster.environment.ok(["node", "remove", name, "--force"]);
    assert!(enroll(&cluster, repeated)[0].contains("no longer belongs"));
    let next = pool_token(&cluster, "web", "5", "1h");
    assert_eq!(enroll(&cluster, &[request(&next, Some(name), "a")]), [name]);
    assert!(enroll(&cluster, repeated)[0].contains("was taken over by another machine"));
}

#[test]
fn a_pool_token_grants_no_other_access() {
    let cluster = start();
    let token = pool_token(&cluster, "db", "9", "1h");
    let answer = |request: EnrollRequest| enroll(&cluster, &[request]).remove(0);
    assert_eq!(answer(request(&token, None, "claimed")), "db-1");
    assert_eq!(node(&cluster, "db-1")["labels"]["zone"], "declared");
    assert_eq!(node(&cluster, "db-1")["labels"]["memory-mib"], "8192");
    let as_server =
        EnrollRequest { identity: Some(Identity::Server("db-2".parse().unwrap())), ..request(&token, None, "a") };
    for (request, refusal) in [
        (request(&token, Some("db-1"), "a"), "node db-1 already exists"),
        (request(&token, Some("web-1"), "a"), "has no node web-1"),
        (request(&token, Some("db-3"), "a"), "has no node db-3"),
        (request(&token, None, "a\nb"), "zone"),
        (as_server, "not a server"),
        (request(&cluster.token(&["auth", "join-token", "create"]).parse().unwrap(), None, "a"), "name is required"),
    ] {
        let answer = answer(request);
        assert!(answer.contains(refusal), "{answer}");
    }
    assert_eq!(answer(request(&token, None, "a")), "db-2");
    assert!(answer(request(&token, None, "a")).contains("all 2 names of pool db are taken"));

    let short = pool_token(&cluster, "web", "1", "1s");
    std::thread::sleep(std::time::Duration::from_millis(1_100));
    assert!(answer(request(&short, None, "a")).contains("has expired"));
    let unknown = cluster.environment.run(["auth", "join-token", "create", "--pool", "mail", "--limit", "1"]);
    assert!(unknown.stderr.contains("pool mail not found"), "{unknown:?}");
}

#[test]
fn replicas_are_placed_by_the_labels_that_machines_report() {
    let mut cluster = start();
    for zone in ["a", "b"] {
        cluster.environment.ok(["machine", "seed", "web", "--count", "1", "--zone", zone, "--out", "seeds"]);
    }
    boot(&mut cluster, "first", "web-1");
    boot(&mut cluster, "second", "web-2");
    cluster.wait_for_heartbeat(&["web-1", "web-2"]);
    let rules = r#"require = {"zone": "b", "cores": at_least(1), "memory-mib": at_least(64)}"#;
    apply(
        &cluster,
        &format!(
            r#"service("nap", run = exec(["sleep", "1000"]), replicas = 2, cpu = "10m", memory = "16MiB", {rules})"#
        ),
    );
    let status = cluster.until("both run", &["status", "--json"], all_healthy);
    assert!(replicas(&status).iter().all(|replica| replica["node"] == "web-2"), "{status:#}");
}

#[test]
fn joining_with_a_seed_is_idempotent() {
    let mut cluster = start();
    cluster.environment.ok(["machine", "seed", "web", "--count", "3", "--out", "seeds"]);

    // The servers start later.
    cluster.kill("s1");
    boot(&mut cluster, "first", "web-1");
    wait_for_output(&cluster, "first", "cannot reach any server of the cluster", 1);
    cluster.server("s1", &[]);
    cluster.wait_for_heartbeat(&["web-1"]);

    boot(&mut cluster, "twin", "web-1");
    wait_for_output(&cluster, "twin", "node web-1 already exists", 1);
    assert!(!cluster.data("twin").join("identity.pem").exists());

    // A reboot needs no server, whatever the instance is called now.
    let identity = fs::read(cluster.data("first").join("identity.pem")).unwrap();
    cluster.kill("s1");
    cluster.kill("first");
    let file = cluster.environment.path("seeds/web-1/seed.json");
    let mut seed: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    seed["id"] = "0".repeat(32).into();
    fs::write(file, seed.to_string()).unwrap();
    boot(&mut cluster, "first", "web-1");
    wait_for_output(&cluster, "first", "this machine is web-1", 1);
    assert_eq!(fs::read(cluster.data("first").join("identity.pem")).unwrap(), identity);

    // With another node's seed, the disk becomes that node, and keeps what it had.
    cluster.kill("first");
    cluster.server("s1", &[]);
    boot(&mut cluster, "first", "web-2");
    cluster.wait_for_heartbeat(&["web-2"]);
    let directories = fs::read_dir(cluster.data("")).unwrap().map(|entry| entry.unwrap().path());
    let earlier: Vec<_> = directories.filter(|path| path.to_str().unwrap().contains("first.before-")).collect();
    assert_eq!(fs::read(earlier[0].join("identity.pem")).unwrap(), identity);
}

#[test]
fn a_copied_disk_becomes_a_node_of_its_own() {
    let mut cluster = start();
    cluster.environment.ok(["machine", "seed", "web", "--shared", "--count", "2", "--out", "seeds"]);
    for (name, uuid) in [("original", "0a"), ("copy", "0b"), ("moved", "0c")] {
        cluster.environment.write(&format!("dmi/{name}/product_uuid"), uuid);
    }
    boot(&mut cluster, "original", "web");
    cluster.wait_for_heartbeat(&["web-1"]);
    cluster.terminate("original");
    copy(&cluster.data("original"), &cluster.data("copy"));
    boot(&mut cluster, "copy", "web");
    wait_for_output(&cluster, "copy", "has joined as web-2", 1);

    // The token is spent now, so this is taken for the same machine on other hardware.
    copy(&cluster.data("original"), &cluster.data("moved"));
    boot(&mut cluster, "moved", "web");
    wait_for_output(&cluster, "moved", "this machine is web-1", 1);

    // A machine that was removed comes back with a new seed.
    cluster.kill("copy");
    cluster.environment.ok(["node", "remove", "web-2", "--force"]);
    cluster.environment.ok(["machine", "seed", "web", "--shared", "--out", "seeds/new"]);
    boot(&mut cluster, "copy", "new/web");
    wait_for_output(&cluster, "copy", "has joined as web-2", 2);
    cluster.wait_for_heartbeat(&["web-2"]);
}

#[test]
fn copies_of_a_disk_that_was_about_to_join_get_names_of_their_own() {
    let mut cluster = start();
    cluster.environment.ok(["machine", "seed", "web", "--shared", "--out", "seeds"]);
    cluster.environment.write("dmi/original/product_uuid", "0a");
    cluster.environment.write("dmi/copy/product_uuid", "0b");
    cluster.kill("s1");
    boot(&mut cluster, "original", "web");
    wait_for_output(&cluster, "original", "cannot join", 1);
    copy(&cluster.data("original"), &cluster.data("copy"));
    boot(&mut cluster, "copy", "web");
    cluster.server("s1", &[]);
    cluster.wait_for_heartbeat(&["web-1", "web-2"]);
}

#[test]
fn a_seed_fetch_is_retried_and_a_used_seed_is_deleted() {
    let mut cluster = start();
    let address = cluster.address("seeds");
    cluster.environment.ok(["machine", "seed", "web-7", "--url", &format!("http://{address}"), "--out", "served"]);
    let word = fs::read_to_string(cluster.environment.path("served/web-7/boot-word")).unwrap();
    cluster.environment.write("dmi/late/product_serial", &word);
    boot(&mut cluster, "late", "fetched");
    wait_for_output(&cluster, "late", "cannot fetch the seed", 1);
    cluster.spawn("seeds", ["machine", "serve", "served", "--listen", &address].map(Into::into).into());
    cluster.wait_for_heartbeat(&["web-7"]);

    let url = word.split(';').find_map(|part| part.strip_prefix("s=")).unwrap();
    assert!(get(&format!("{url}user-data")).is_none_or(|text| text.is_empty()));
    assert!(cluster.environment.path("served/web-7/spent").exists());
    assert!(!cluster.read_log("late").contains(url.split('/').nth(3).unwrap()), "the URL is a secret");
    cluster.kill("seeds");
    cluster.kill("late");
    boot(&mut cluster, "late", "fetched");
    wait_for_output(&cluster, "late", "this machine is web-7", 1);
}

#[test]
fn time_is_accepted_only_from_a_cluster_server_not_expired_at_seed_creation() {
    let cluster = start();
    let now = Timestamp::EPOCH + std::time::UNIX_EPOCH.elapsed().unwrap().into();
    let authority = pool_token(&cluster, "web", "1", "1h").authority();
    let ask = |authority, earliest| {
        block_on(ClockCheck { servers: vec![cluster.url("s1")], authority, earliest }.server_time())
    };
    for earliest in [Timestamp::EPOCH, now] {
        assert!(ask(authority, earliest).unwrap().millis().abs_diff(now.millis()) < 60_000);
    }
    assert_eq!(ask(authority, now + Millis::new(40 * 24 * 3_600_000)), None);
    assert_eq!(ask(icefield_pki::Fingerprint::of(&b"another"[..].into()), now), None);
}
