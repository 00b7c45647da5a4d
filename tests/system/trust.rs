//! Attacks on identities: with the private key of the certificate authority, with the identity of a removed machine,
//! and with a backup.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use icefield_api::{RenewRequest, ServerMove};
use icefield_client::{Client, Http, HttpOptions, IdentityDirectory, Keyring, KeyringContent, join};
use icefield_pki::{Bundle, CertificateAuthority, Credential, ExpectedPeer, Identity, KeyPair};
use icefield_secrets::{CaRecord, RecoveryEnvelope, RecoveryKey};
use icefield_spec::{Name, Timestamp};
use serde_json::Value;

use crate::common::Outcome;
use crate::common::secure::{LocalCluster, fetch, get_as, wait_for};

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// Returns a client with this identity.
fn http(bundle: Bundle, credential: Option<Credential>) -> Http {
    Keyring::new(KeyringContent::new(bundle, credential)).http(HttpOptions::default(), ExpectedPeer::Server)
}

fn held(directory: &Path) -> KeyringContent {
    IdentityDirectory::new(directory).load().unwrap().unwrap()
}

/// Returns the error of a refused request, or "" if it was accepted.
fn refusal<T>(answer: Result<T, icefield_client::ClientError>) -> String {
    answer.err().map_or_else(String::new, |error| error.to_string())
}

/// Waits until the server at `url` gives a node its secrets, which only that node may read.
fn wait_for_node(cluster: &LocalCluster, node: &str, url: &str) {
    let directory = cluster.data(node);
    let path = format!("{url}/v1/nodes/{node}/secrets");
    wait_for(node, || directory.join("identity.pem").exists() && get_as(&directory, &path).0 == 200);
}

/// Decrypts the certificate authority. An admin who creates a backup with its key can do that, and so can a thief who
/// has both.
fn stolen_ca(cluster: &LocalCluster) -> CertificateAuthority {
    let backup = cluster.environment.path("stolen");
    cluster.environment.ok(["cluster", "backup", backup.to_str().unwrap()]);
    let text = fs::read_to_string(&backup).unwrap();
    assert!(!text.contains("PRIVATE KEY"), "a backup alone opens nothing");
    let state: Value = serde_json::from_str(text.splitn(3, '\n').last().unwrap()).unwrap();
    let record: CaRecord = serde_json::from_value(state["trust"]["authorities"][0].clone()).unwrap();
    let envelope: RecoveryEnvelope = serde_json::from_value(state["secrets"]["key"]["recovery"].clone()).unwrap();
    let key = RecoveryKey::parse(&cluster.environment.ok(["cluster", "recovery-key"])).unwrap();
    envelope.cluster_key(&key).unwrap().unseal_ca(&record).unwrap()
}

#[test]
fn a_stolen_ca_key_does_not_allow_impersonation() {
    let mut cluster = LocalCluster::start();
    cluster.add_server("s2");
    let url = cluster.url("s1");
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    let agent = format!("127.77.0.1:{}", icefield_lab::reserve_port().unwrap().port());
    cluster.agent("n1", &["s1", "s2"], &["--join", &token, "--listen", &agent]);
    wait_for_node(&cluster, "n1", &url);
    for server in ["s1", "s2"] {
        for file in ["log-00000001", "snapshot", "audit.jsonl"] {
            let content = fs::read(cluster.data(server).join(file)).unwrap_or_default();
            assert!(!String::from_utf8_lossy(&content).contains("PRIVATE KEY"), "{server}/{file}");
        }
    }

    let authority = stolen_ca(&cluster);
    let bundle = held(&cluster.data("s1")).bundle;
    let now = Timestamp::EPOCH + SystemTime::now().duration_since(UNIX_EPOCH).unwrap().into();
    let forge = |identity| {
        let key = KeyPair::generate().unwrap();
        let chain = authority.issue(&key.request().unwrap(), &identity, Duration::from_secs(3_600), now).unwrap();
        Some(Credential::new(chain, key).unwrap())
    };
    let ask_agent = |credential| {
        let keyring = Keyring::new(KeyringContent::new(bundle.clone(), credential));
        let http = keyring.http(HttpOptions::default(), ExpectedPeer::Node(name("n1")));
        fetch(&http, &format!("https://{agent}/v1/usage"), None).0
    };
    assert_eq!(ask_agent(held(&cluster.data("s2")).credential), 200);
    for server in ["s2", "s9"] {
        assert_eq!(ask_agent(forge(Identity::Server(name(server)))), 403, "{server}");
    }
    let server = http(bundle.clone(), forge(Identity::Server(name("s2"))));
    let node = http(bundle.clone(), forge(Identity::Node(name("n1"))));
    let (status, body) = fetch(&node, &format!("{url}/v1/nodes/n1/secrets"), None);
    assert!(status == 401 && body.contains("does not match its key"), "{status} {body}");
    let peer = run(async {
        let request = server.client().post(format!("{url}/raft/vote")).header("icefield-to", "s1");
        request.header("icefield-group", "g").send().await.unwrap().status().as_u16()
    });
    assert_eq!(peer, 403);
    let client = Client::over(server.clone(), [url.clone()]);
    let evil = ServerMove { api: "https://127.12.0.66:7700".into() };
    assert!(refusal(run(client.move_server("s2", &evil))).contains("does not match its key"));

    // During a rotation, only the machines themselves get new certificates.
    cluster.environment.ok(["auth", "ca", "rotate", "--spread", "0s"]);
    let is_over = || cluster.environment.json(["auth", "ca", "status", "--json"])["phase"].is_null();
    let mut tries = 0;
    while !is_over() {
        for thief in [&server, &node] {
            let mark = run(client.trust()).map_or(bundle.revision(), |trust| trust.bundle.revision());
            let request = Some(KeyPair::generate().unwrap().request().unwrap());
            let answer = Client::over(thief.clone(), [url.clone()]).retry_for(Duration::ZERO);
            let answer = run(answer.renew(&RenewRequest { bundle: mark, request }));
            assert!(answer.is_err(), "{answer:?}");
        }
        tries += 1;
        assert!(tries < 1_000, "the rotation does not end: {}", cluster.environment.ok(["auth", "ca", "status"]));
    }
    assert!(tries > 0);
    let audit = cluster.environment.ok(["cluster", "audit", "-n", "1000"]);
    assert!(audit.contains("anonymous (claims to be server/s2)"), "{audit}");
    assert!(audit.lines().any(|line| line.contains("server s2") && line.contains("renew")), "{audit}");

    // A real server may act only for itself.
    let own = Client::over(http(held(&cluster.data("s2")).bundle, held(&cluster.data("s2")).credential), [url]);
    assert!(refusal(run(own.move_server("s1", &evil))).contains("a server can only act on its own behalf"));
    let nowhere = ServerMove { api: "https://s2@evil.example".into() };
    assert!(refusal(run(own.move_server("s2", &nowhere))).contains("invalid server URL"));
}

#[test]
fn a_removed_server_is_rejected_by_agents_and_the_cli() {
    let mut cluster = LocalCluster::start();
    cluster.add_server("s2");
    cluster.add_server("s3");
    let port = cluster.address("agent").rsplit_once(':').unwrap().1.to_owned();
    let listen = format!("127.77.0.1:{port}");
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    cluster.agent("n1", &["s1", "s2"], &["--join", &token, "--listen", &listen]);
    // The identity of s3, as held by an attacker who has compromised that machine.
    let thief = KeyringContent::new(held(&cluster.data("s3")).bundle, held(&cluster.data("s3")).credential);
    let agent = || {
        let http = Keyring::new(thief.clone()).http(HttpOptions::default(), ExpectedPeer::Node(name("n1")));
        fetch(&http, &format!("https://{listen}/healthz"), None)
    };
    wait_for("the agent", || agent().0 == 200);
    let third = cluster.url("s3");
    let ask = |cluster: &LocalCluster| -> Outcome {
        cluster.environment.run(["--server", &third, "cluster", "member", "list"])
    };
    cluster.environment.ok(["login", &cluster.url("s1"), "--token", admin_token(&cluster).trim()]);
    assert_eq!(ask(&cluster).code, Some(0));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let connected = Keyring::new(thief.clone()).http(HttpOptions::default(), ExpectedPeer::Node(name("n1"))).client();
    let over_the_same_connection = || {
        runtime.block_on(async {
            let answer = connected.get(format!("https://{listen}/healthz")).send().await?;
            let status = answer.status().as_u16();
            answer.bytes().await.map(|_| status)
        })
    };
    assert_eq!(over_the_same_connection().unwrap(), 200);
    // The login of another user, who runs no command until the server is removed.
    let login = cluster.environment.path("home/contexts.json");
    let before = fs::read(&login).unwrap();

    cluster.environment.ok(["cluster", "member", "remove", "s3"]);
    wait_for("the agent to hear of it", || agent().0 == 0);
    let answer = over_the_same_connection();
    assert!(!matches!(answer, Ok(200)), "{answer:?}");
    // A client that knows of the removal sends no token to that server any more.
    cluster.environment.ok(["status"]);
    cluster.ended("s3");
    // An attacker would delete the marker file that makes a removed server exit.
    fs::remove_file(cluster.data("s3").join("removed")).unwrap();
    cluster.server("s3", &[]);
    wait_for("the false server", || std::net::TcpStream::connect(third.trim_start_matches("https://")).is_ok());
    let answer = ask(&cluster);
    assert!(answer.stderr.contains("the certificate of server/s3 was revoked"), "{answer:#?}");
    // A client that does not know of the removal is told by the other servers.
    fs::write(&login, before).unwrap();
    let answer = ask(&cluster);
    assert!(answer.stderr.contains("the certificate of server/s3 was revoked"), "{answer:#?}");
    // So is one that has only a token. The false server would not know the newest token, and would refuse it.
    let viewer = cluster.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    let all = [third.clone(), cluster.url("s1"), cluster.url("s2")].join(",");
    let answer = cluster.run_as(&viewer, &["--server", &all, "status", "--stale"]);
    assert_eq!(answer.code, Some(0), "{answer:#?}");

    // A machine that has joined without any heartbeat is listed, and can be removed.
    let url = cluster.url("s1");
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n9"]).parse().unwrap();
    let directory = IdentityDirectory::new(cluster.data("n9"));
    run(join(&directory, std::slice::from_ref(&url), &token, Identity::Node(name("n9")).into())).unwrap();
    let plan = format!("{url}/v1/nodes/n9/secrets");
    assert_eq!(get_as(&cluster.data("n9"), &plan).0, 200);
    let listed = cluster.environment.ok(["node", "list"]);
    assert!(listed.contains("n9") && listed.contains("its agent has not sent a heartbeat yet"), "{listed}");
    assert_eq!(cluster.environment.ok(["node", "remove", "n9"]), "node n9 is removed\n");
    assert_eq!(get_as(&cluster.data("n9"), &plan).0, 401);
    assert!(!cluster.environment.ok(["node", "list"]).contains("n9"));
}

fn admin_token(cluster: &LocalCluster) -> String {
    fs::read_to_string(cluster.data("s1").join("admin-token")).unwrap()
}

#[test]
fn a_backup_without_its_key_is_restored_with_a_new_ca() {
    let mut cluster = LocalCluster::start();
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    cluster.agent("n1", &["s1"], &["--join", &token]);
    let url = cluster.url("s1");
    wait_for_node(&cluster, "n1", &url);
    let vera = cluster.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    let backup = cluster.environment.path("backup");
    let reported = cluster.environment.ok(["cluster", "backup", backup.to_str().unwrap()]);
    assert!(reported.contains("cluster recovery-key"), "{reported}");
    cluster.kill("n1");
    cluster.kill("s1");

    let restore = |cluster: &mut LocalCluster, server: &str, more: &[&str]| {
        let address = cluster.address(server);
        let data = cluster.data(server);
        let arguments =
            ["cluster", "restore", backup.to_str().unwrap(), "--name", server, "--listen", &address, "--data"];
        cluster.environment.run([&arguments[..], &[data.to_str().unwrap()], more].concat())
    };
    let refused = restore(&mut cluster, "s8", &[]);
    assert!(refused.stderr.contains("--key") && refused.stderr.contains("--without-secrets"), "{refused:#?}");

    // If the old server's key is still there, nothing else is needed, and the machines continue to work.
    fs::create_dir_all(cluster.data("s8")).unwrap();
    fs::copy(cluster.data("s1").join("secrets.key"), cluster.data("s8").join("secrets.key")).unwrap();
    let done = restore(&mut cluster, "s8", &[]);
    assert_eq!(done.code, Some(0), "{done:#?}");
    let address = cluster.address("s8");
    let data = cluster.data("s8");
    let misnamed = ["server", "--name", "s1", "--listen", &address, "--data", data.to_str().unwrap()];
    let misnamed = cluster.environment.run(misnamed);
    assert!(misnamed.stderr.contains("belongs to server s8, but this is server s1"), "{misnamed:#?}");
    cluster.server("s8", &[]);
    let url = cluster.url("s8");
    wait_for("its people", || cluster.run_as(&vera, &["--server", &url, "status"]).code == Some(0));
    wait_for_node(&cluster, "n1", &url);
    cluster.kill("s8");

    let done = restore(&mut cluster, "s9", &["--without-secrets"]);
    assert!(done.code == Some(0) && done.stdout.contains("--rejoin"), "{done:#?}");
    cluster.server("s9", &[]);
    let url = cluster.url("s9");
    let token = cluster.data("s9").join("admin-token");
    wait_for("the first admin's token", || token.exists());
    let token = fs::read_to_string(token).unwrap();
    wait_for("the login", || cluster.environment.run(["login", &url, "--token", token.trim()]).code == Some(0));
    let refused = cluster.run_as(&vera, &["--server", &url, "status"]);
    assert!(refused.stderr.contains("not issued by the certificate authority pinned"), "{refused:#?}");
    let vera = cluster.token(&["auth", "token", "rotate", "vera"]);
    assert_eq!(cluster.run_as(&vera, &["--server", &url, "status"]).code, Some(0));
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    cluster.agent("n1", &["s9"], &["--join", &token]);
    wait_for_node(&cluster, "n1", &url);
}

#[test]
fn an_agent_leaves_the_directory_of_a_server_alone() {
    let cluster = LocalCluster::start();
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    let directory = cluster.data("s1");
    let url = cluster.url("s1");
    let identity = fs::read(directory.join("identity.pem")).unwrap();
    let arguments = ["agent", "--node", "n1", "--address", "127.77.0.1", "--server", &url, "--join", &token, "--data"];
    let refused =
        cluster.environment.run(arguments.into_iter().chain([directory.to_str().unwrap()]).collect::<Vec<_>>());
    assert!(refused.code == Some(1) && refused.stderr.contains("belongs to server/s1"), "{refused:#?}");
    assert_eq!(fs::read(directory.join("identity.pem")).unwrap(), identity);
}
