//! A cluster with certificates and tokens, from the view of its operator, its users and attackers.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use icefield_client::{HttpOptions, IdentityDirectory, Keyring, KeyringContent};
use icefield_pki::ExpectedPeer;
use serde_json::Value;

use crate::common::secure::{LocalCluster, fetch, get_as, wait_for};
use crate::common::{Outcome, all_healthy, request};

/// Two nodes, and services in two namespaces.
const FILE: &str = r#"
cluster("shop")
for name in ["n1", "n2"]:
    node(name, cpu = 2, memory = "1GiB")
namespace("front", host_processes = True)
namespace("back")
def sleeper(name, namespace, greeting, priority = 0):
    service(name, namespace = namespace, replicas = 1, cpu = "10m", memory = "16MiB", priority = priority,
        run = exec(["sh", "-c", "echo %s; exec sleep 1000" % greeting]),
        update = rolling(healthy_for = "100ms"))
sleeper("web", "front", var("web", default = "hello"), var("priority", default = 0))
sleeper("db", "back", var("db", default = "hello"))
"#;

fn refused(outcome: &Outcome, words: &str) {
    assert_eq!(outcome.code, Some(1), "{outcome:#?}");
    assert!(outcome.stderr.contains(words), "{words:?} is not in {outcome:#?}");
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
#[expect(clippy::too_many_lines, reason = "each step needs those before it")]
fn machines_join_and_user_roles_are_enforced() {
    let mut cluster = LocalCluster::start();
    let file = cluster.environment.write("icefield.star", FILE);
    let file = file.to_str().unwrap().to_owned();

    // Nodes join, each with a token that can be used once.
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    cluster.agent("n1", &["s1"], &["--join", &token]);
    let any = cluster.token(&["auth", "join-token", "create"]);
    cluster.agent("n2", &["s1"], &["--join", &any]);
    cluster.wait_for_heartbeat(&["n1", "n2"]);
    cluster.agent("n3", &["s1"], &["--join", &any]);
    let log = cluster.ended("n3");
    assert!(log.contains("already used by node/n2"), "{log}");
    let short = cluster.token(&["auth", "join-token", "create", "--ttl", "1s"]);
    std::thread::sleep(Duration::from_millis(1_100));
    cluster.agent("n4", &["s1"], &["--join", &short]);
    assert!(cluster.ended("n4").contains("this join token has expired"));
    let wrong = cluster.token(&["auth", "join-token", "create", "--as-server"]);
    cluster.agent("n5", &["s1"], &["--join", &wrong]);
    assert!(cluster.ended("n5").contains("is for a server, not a node"));
    let taken = cluster.token(&["auth", "join-token", "create"]);
    fs::create_dir_all(cluster.data("thief")).unwrap();
    let data = cluster.data("thief");
    let thief =
        ["agent", "--node", "n1", "--address", "127.77.0.9", "--data", data.to_str().unwrap(), "--join", &taken];
    refused(
        &cluster.environment.run([&thief[..], &["--server", &cluster.url("s1")]].concat()),
        "node n1 already exists",
    );
    // An agent with an identity refuses plain HTTP, because anyone could then impersonate a server.
    let data = cluster.data("n1");
    let plain = ["agent", "--node", "n1", "--address", "127.77.0.9", "--data", data.to_str().unwrap(), "--server"];
    let reported = |url| cluster.environment.run([&plain[..], &[url]].concat());
    refused(&reported("http://127.0.0.1:7700"), "has a certificate and cannot use plain HTTP");
    refused(&reported("http://10.9.9.9:7700"), "use https://10.9.9.9:7700");
    let id = taken.split('.').nth(1).unwrap();
    cluster.environment.ok(["auth", "join-token", "revoke", id]);
    let listed = cluster.environment.ok(["auth", "join-token", "list"]);
    assert!(listed.contains("node/n2") && !listed.contains(id), "{listed}");

    // A viewer may not write, and a deployer of one namespace may not change another.
    let viewer = cluster.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    let front = cluster.token(&["auth", "token", "create", "fred", "--role", "deployer", "--namespace", "front"]);
    let deployer = cluster.token(&["auth", "token", "create", "dora", "--role", "deployer", "--ttl", "1h"]);
    refused(&cluster.run_as(&viewer, &["apply", &file, "--yes"]), "vera has the role viewer");
    refused(&cluster.run_as(&front, &["apply", &file, "--yes"]), "may only change services in namespaces front");
    assert_eq!(cluster.run_as(&deployer, &["apply", &file, "--yes"]).code, Some(0));
    cluster.until("all is healthy", &["status", "--json"], all_healthy);
    assert_eq!(cluster.run_as(&front, &["apply", &file, "--yes", "-D", "web=ahoy"]).code, Some(0));
    let denied = cluster.run_as(&front, &["apply", &file, "--yes", "-D", "web=ahoy", "-D", "db=ahoy"]);
    refused(&denied, "service back/db");
    let denied = cluster.run_as(&front, &["apply", &file, "--yes", "-D", "web=ahoy", "-D", "priority=1000"]);
    refused(&denied, "priority 1000 exceeds the max_priority of namespace \"front\", which is 0");
    assert_eq!(cluster.run_as(&viewer, &["status"]).code, Some(0));
    refused(&cluster.run_as(&deployer, &["node", "drain", "n1"]), "restricted to the role admin");
    refused(&cluster.run_as(&front, &["auth", "token", "list"]), "restricted to the role admin");
    assert_eq!(cluster.environment.json(["node", "show", "n1"])["config"]["node"], "n1");
    let show = ["node", "show", "n1", "--target", "systemd"];
    refused(&cluster.run_as(&deployer, &show), "restricted to the node itself and the role admin");
    assert!(cluster.environment.ok(show).contains("### "), "an admin sees what a node is");
    let of_fred = cluster.run_as(&viewer, &["events", "web", "--by", "fred"]).stdout;
    assert!(of_fred.contains("(user fred)") && !of_fred.contains("dora"), "{of_fred}");
    wait_for("the log of the new one", || cluster.run_as(&viewer, &["logs", "web/0"]).stdout.contains("ahoy"));

    // The API distinguishes its errors: a forbidden namespace, an object not found, and a conflict with the current state.
    let url = cluster.url("s1");
    let bundle = IdentityDirectory::new(cluster.data("n1")).load().unwrap().unwrap().bundle;
    // Each runtime needs its own connections, because it stops driving them once it is idle.
    let anonymous =
        || Keyring::new(KeyringContent::new(bundle.clone(), None)).http(HttpOptions::default(), ExpectedPeer::Server);
    let http = anonymous().client();
    let requests = [
        (http.delete(format!("{url}/v1/secrets/db?namespace=back")), (403, "forbidden")),
        (http.delete(format!("{url}/v1/secrets/db?namespace=front")), (404, "not-found")),
        (http.post(format!("{url}/v1/services/web/rollout")).json("promote"), (409, "conflict")),
    ];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for (request, expected) in requests {
        let answer = runtime.block_on(request.bearer_auth(front.trim()).send()).unwrap();
        let status = answer.status().as_u16();
        let body: Value = runtime.block_on(answer.json()).unwrap();
        assert_eq!((status, body["code"].as_str().unwrap()), expected, "{body}");
    }

    // A node may read only its own config and the service endpoints.
    assert_eq!(get_as(&cluster.data("n1"), &format!("{url}/v1/nodes/n1/config")).0, 200);
    for path in ["endpoints", "services/web/endpoints"] {
        let (status, body) = get_as(&cluster.data("n1"), &format!("{url}/v1/{path}"));
        assert_eq!(status, 200, "{path}: {body}");
    }
    for path in ["nodes/n2/config", "status", "spec", "backup", "tokens", "audit"] {
        let (status, body) = get_as(&cluster.data("n1"), &format!("{url}/v1/{path}"));
        assert_eq!(status, 403, "{path}: {body}");
    }
    // Without a certificate or token, nothing can be read. Plain HTTP gets an explanation.
    let (status, body) = request(&url.replace("https", "http"), "GET", "");
    assert!(status == 400 && body.contains("TLS"), "{status} {body}");
    let nobody = anonymous();
    for path in ["/v1/status", "/v1/endpoints", "/v1/nodes/n1/config", "/v1/backup", "/v1/openapi.json"] {
        let expected = if path.ends_with("openapi.json") { 200 } else { 401 };
        assert_eq!(fetch(&nobody, &format!("{url}{path}"), None).0, expected, "{path}");
    }

    // Users and machines of another cluster are not accepted.
    let other = LocalCluster::start();
    let foreign = other.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    refused(
        &cluster.run_as(&foreign, &["status"]),
        "not issued by the certificate authority pinned by the token or --ca",
    );
    let (status, body) = get_as(&cluster.data("n1"), &other.url("s1"));
    assert!(status == 0 && body.contains("InvalidCertificate"), "{status} {body}");

    // Files with secrets can be read by their owner only.
    for (name, file) in [
        ("s1", "identity.pem"),
        ("s1", "admin-token"),
        ("s1", "log-00000001"),
        ("s1", "audit.jsonl"),
        ("n1", "identity.pem"),
    ] {
        assert_eq!(mode(&cluster.data(name).join(file)), 0o600, "{name}/{file}");
    }
    assert_eq!(mode(&cluster.environment.path("home/contexts.json")), 0o600);
    assert!(!cluster.data("s1").join("founding.json").exists());
    assert!(!cluster.data("n1").join("joining.pem").exists());

    // The audit log has all of this, but no secret.
    let audit = cluster.environment.ok(["cluster", "audit"]);
    for words in
        ["user fred", "user vera", "join token", "rejected: permission denied: restricted to the role admin", "node/n1"]
    {
        assert!(audit.contains(words), "{words:?} is not in {audit}");
    }
    assert!(cluster.environment.ok(["cluster", "audit", "verify"]).contains("form an intact hash chain"));
    let kept = cluster.data("s1").join("audit.jsonl");
    let last = cluster.environment.json(["cluster", "audit", "-n", "1", "--json"])["entries"][0]["number"].clone();
    wait_for("the file of the audit log", || {
        fs::read_to_string(&kept).unwrap().contains(&format!("\"number\":{last},"))
    });
    cluster.environment.ok(["cluster".as_ref(), "audit".as_ref(), "verify".as_ref(), kept.as_os_str()]);
    let forged = cluster.environment.write("forged.jsonl", &fs::read_to_string(&kept).unwrap().replace("vera", "eve"));
    refused(
        &cluster.environment.run(["cluster".as_ref(), "audit".as_ref(), "verify".as_ref(), forged.as_os_str()]),
        "was changed",
    );
    let secret = |token: &str| token.split('.').nth(2).unwrap().to_owned();
    let shown = [
        audit,
        fs::read_to_string(&kept).unwrap(),
        cluster.environment.ok(["status", "--json"]),
        cluster.environment.ok(["events", "--json"]),
        cluster.environment.ok(["auth", "ca", "status", "--json"]),
        cluster.environment.ok(["auth", "token", "list", "--json"]),
        cluster.environment.ok(["auth", "join-token", "list", "--json"]),
        cluster.read_log("s1"),
        cluster.read_log("n1"),
    ];
    for text in &shown {
        assert!(!text.contains("PRIVATE"), "{text}");
        for token in [&token, &any, &viewer, &front, &deployer] {
            assert!(!text.contains(&secret(token)), "{text}");
        }
    }
}

#[test]
fn tokens_are_rotated_and_revoked() {
    let cluster = LocalCluster::start();
    let first = cluster.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    let works = |token: &str| cluster.run_as(token, &["status"]).code == Some(0);
    assert!(works(&first));
    let second = cluster.token(&["auth", "token", "rotate", "vera", "--overlap", "1h"]);
    assert!(works(&first) && works(&second), "both are good for a while");
    let third = cluster.token(&["auth", "token", "rotate", "vera", "--overlap", "0s"]);
    refused(&cluster.run_as(&second, &["status"]), "unknown token");
    assert!(works(&third));
    refused(&cluster.environment.run(["auth", "token", "create", "vera", "--role", "admin"]), "already has a token");
    refused(
        &cluster.environment.run(["auth", "token", "create", "x", "--role", "admin", "--namespace", "a"]),
        "cluster-wide",
    );
    cluster.environment.ok(["auth", "token", "revoke", "vera"]);
    refused(&cluster.run_as(&third, &["status"]), "unknown token");
    refused(&cluster.environment.run(["auth", "token", "revoke", "admin"]), "the only admin");
    refused(&cluster.run_as("icefield-user.abc", &["status"]), "truncated or mistyped");
    refused(&cluster.environment.run(["login", &cluster.url("s1"), "--token", &third]), "unknown token");
}

#[test]
fn servers_join_and_lose_access_when_removed() {
    let mut cluster = LocalCluster::start();
    let url = cluster.url("s1");
    cluster.server("s2", &["--join", &url]);
    assert!(cluster.ended("s2").contains("a join token is required"));
    for name in ["s2", "s3"] {
        let token = cluster.token(&["auth", "join-token", "create", "--as-server"]);
        cluster.server(name, &["--join", &url, "--token", &token]);
        cluster.until("it votes", &["cluster", "member", "list", "--json"], |answer| {
            let servers = answer["servers"].as_array();
            servers
                .is_some_and(|servers| servers.iter().any(|server| server["name"] == name && server["voter"] == true))
        });
    }
    // Every server accepts any client.
    let viewer = cluster.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    for name in ["s1", "s2", "s3"] {
        let url = cluster.url(name);
        assert_eq!(cluster.run_as(&viewer, &["--server", &url, "status"]).code, Some(0));
        refused(&cluster.run_as(&viewer, &["--server", &url, "auth", "token", "list"]), "restricted to the role admin");
    }
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    cluster.agent("n1", &["s2"], &["--join", &token]);
    cluster.wait_for_heartbeat(&["n1"]);
    // A new join token for a node's name replaces the node's old identity.
    let old = cluster.environment.path("old");
    fs::create_dir(&old).unwrap();
    for file in ["identity.pem", "bundle.pem"] {
        fs::copy(cluster.data("n1").join(file), old.join(file)).unwrap();
    }
    let plan = format!("{url}/v1/nodes/n1/config");
    assert_ne!(get_as(&old, &plan).0, 401);
    cluster.kill("n1");
    fs::remove_dir_all(cluster.data("n1")).unwrap();
    // Certificates have times in whole seconds.
    std::thread::sleep(Duration::from_millis(1_100));
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    cluster.agent("n1", &["s3"], &["--join", &token]);
    wait_for("the new one", || cluster.data("n1").join("identity.pem").exists());
    let (status, body) = get_as(&old, &plan);
    assert!(status == 401 && body.contains("no longer valid"), "{status} {body}");
    assert_ne!(get_as(&cluster.data("n1"), &plan).0, 401);

    // A removed node is not accepted until it joins with a new token.
    cluster.environment.ok(["node", "remove", "n1", "--force"]);
    let (status, body) = get_as(&cluster.data("n1"), &plan);
    assert!(status == 401 && body.contains("the machine was removed"), "{status} {body}");

    cluster.kill("n1");
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    cluster.agent("n1", &["s1"], &["--join", &token]);
    wait_for("it to join anew", || get_as(&cluster.data("n1"), &plan).0 != 401);

    // All servers can restart with the identities they have.
    for name in ["s1", "s2", "s3"] {
        cluster.kill(name);
        cluster.server(name, &[]);
    }
    // The command may still name the token that the server joined with, although its file is gone.
    cluster.kill("s2");
    cluster.server("s2", &["--join", &url, "--token", "@gone"]);
    cluster.until("all answer again", &["cluster", "member", "list", "--json"], |answer| {
        let servers = answer["servers"].as_array();
        servers.is_some_and(|servers| servers.len() == 3 && servers.iter().all(|server| server["reachable"] == true))
    });
    cluster.environment.ok(["cluster", "member", "remove", "s3"]);
    let (status, body) = get_as(&cluster.data("s3"), &format!("{url}/v1/nodes/n1/config"));
    assert!(status == 401 && body.contains("no longer valid"), "{status} {body}");
}

#[test]
fn the_ca_is_rotated_without_downtime() {
    let mut cluster = LocalCluster::start();
    let file = cluster.environment.write("icefield.star", FILE);
    let url = cluster.url("s1");
    let token = cluster.token(&["auth", "join-token", "create", "--as-server"]);
    cluster.server("s2", &["--join", &url, "--token", &token]);
    for node in ["n1", "n2"] {
        let token = cluster.token(&["auth", "join-token", "create", "--node", node]);
        cluster.agent(node, &["s1", "s2"], &["--join", &token]);
    }
    cluster.environment.ok(["apply".as_ref(), file.as_os_str(), "--yes".as_ref()]);
    cluster.until("all is healthy", &["status", "--json"], all_healthy);
    let before = cluster.environment.json(["auth", "ca", "status", "--json"])["authorities"][0]["fingerprint"].clone();
    let lost = |cluster: &LocalCluster| cluster.environment.ok(["events"]).contains("lost");

    // A client applies and reads continuously during the rotation.
    let over = Arc::new(AtomicBool::new(false));
    std::thread::scope(|scope| {
        let working = scope.spawn(|| {
            let mut count = 0;
            while !over.load(Ordering::Relaxed) {
                let greeting = format!("web=hello-{count}");
                let applied = cluster.environment.run([
                    "apply".as_ref(),
                    file.as_os_str(),
                    "--yes".as_ref(),
                    "-D".as_ref(),
                    greeting.as_ref(),
                ]);
                assert_eq!(applied.code, Some(0), "{applied:#?}");
                assert_eq!(cluster.environment.run(["status"]).code, Some(0));
                count += 1;
            }
            count
        });
        cluster.environment.ok(["auth", "ca", "rotate", "--spread", "0s"]);
        cluster.until("the rotation is over", &["auth", "ca", "status", "--json"], |answer| {
            answer["phase"].is_null() && answer["authorities"].as_array().is_some_and(|all| all.len() == 1)
        });
        over.store(true, Ordering::Relaxed);
        assert!(working.join().unwrap() > 0);
    });
    let after = cluster.environment.json(["auth", "ca", "status", "--json"]);
    assert_ne!(after["authorities"][0]["fingerprint"], before);
    assert_eq!(after["outdated_tokens"], serde_json::json!(["admin"]));
    assert!(!lost(&cluster), "no node was lost by it");
    cluster.until("all is healthy", &["status", "--json"], all_healthy);
    // Everything works with the new CA: restarted machines, users who are logged in, and new tokens.
    for name in ["s1", "s2"] {
        cluster.kill(name);
        cluster.server(name, &[]);
    }
    cluster.kill("n1");
    cluster.agent("n1", &["s1", "s2"], &[]);
    cluster.until("all is healthy", &["status", "--json"], all_healthy);
    let viewer = cluster.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    assert_eq!(cluster.run_as(&viewer, &["status"]).code, Some(0));
    let old = fs::read_to_string(cluster.data("s1").join("admin-token")).unwrap();
    refused(&cluster.run_as(old.trim(), &["status"]), "the CA was rotated");
    // A rotation that waits for a lost machine can be finished by hand, with a warning.
    cluster.kill("n2");
    cluster.environment.ok(["auth", "ca", "rotate", "--spread", "0s"]);
    cluster.until("it waits for the one that is gone alone", &["auth", "ca", "status", "--json"], |answer| {
        answer["waits_for"] == serde_json::json!(["node/n2"])
    });
    refused(&cluster.environment.run(["auth", "ca", "rotate", "--finish"]), "this would lock out node/n2");
    cluster.environment.ok(["auth", "ca", "rotate", "--finish", "--yes"]);
    cluster.until("it waits for it again", &["auth", "ca", "status", "--json"], |answer| {
        answer["phase"] == "renewing" && answer["waits_for"] == serde_json::json!(["node/n2"])
    });
    cluster.environment.ok(["auth", "ca", "rotate", "--finish", "--yes"]);
    assert!(cluster.environment.json(["auth", "ca", "status", "--json"])["phase"].is_null());
    cluster.agent("n2", &["s1", "s2"], &[]);
    wait_for("its complaint", || cluster.read_log("n2").contains("heartbeat failed"));
    assert!(cluster.is_running("n2"), "its replicas are not given up for that");
}

#[test]
fn a_restored_cluster_keeps_its_machines_and_users() {
    let mut cluster = LocalCluster::start();
    let viewer = cluster.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    cluster.join(&["n1"]);
    let backup = cluster.environment.path("backup");
    let key = cluster.environment.path("backup.key");
    cluster.environment.ok(["cluster".as_ref(), "backup".as_ref(), backup.as_os_str()]);
    cluster.environment.ok(["cluster".as_ref(), "recovery-key".as_ref(), key.as_os_str()]);
    assert_eq!((mode(&backup), mode(&key)), (0o600, 0o600));
    cluster.kill("n1");
    cluster.kill("s1");

    // The cluster is restored on another machine with another name. The backup has the state, including the key of the
    // CA.
    let address = cluster.address("s9");
    let data = cluster.data("s9");
    let backup = backup.to_str().unwrap();
    let key = key.to_str().unwrap();
    let arguments = ["cluster", "restore", backup, "--key", key, "--name", "s9", "--listen", &address, "--data"];
    cluster.environment.ok(arguments.into_iter().map(std::ffi::OsStr::new).chain([data.as_os_str()]));
    cluster.server("s9", &[]);
    let url = cluster.url("s9");
    wait_for("its people", || cluster.run_as(&viewer, &["--server", &url, "status"]).code == Some(0));
    refused(&cluster.run_as(&viewer, &["--server", &url, "auth", "ca", "rotate"]), "restricted to the role admin");
    cluster.agent("n1", &["s9"], &[]);
    wait_for("its node", || get_as(&cluster.data("n1"), &format!("{url}/v1/nodes/n1/config")).0 == 404);
    assert_eq!(get_as(&cluster.data("n1"), &format!("{url}/v1/nodes/n2/config")).0, 403);
}
