//! Servers that are replaced, moved and removed, while agents and users continue to work.

use std::fs;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use icefield_client::{Client, HttpOptions, IdentityDirectory, Keyring, KeyringContent};
use icefield_pki::ExpectedPeer;
use serde_json::Value;

use crate::common::secure::{LocalCluster, wait_for};

/// Joins a new server, in place of `replaces` if that is given, and waits until it is a voter.
fn join(cluster: &mut LocalCluster, by: &str, server: &str, replaces: Option<&str>) {
    let url = cluster.url(by);
    let token = cluster.token(&["auth", "join-token", "create", "--as-server"]);
    let mut arguments = vec!["--join", &url, "--token", &token];
    arguments.extend(replaces.iter().flat_map(|replaced| ["--replace", replaced]));
    cluster.server(server, &arguments);
    wait_until_voter(cluster, server);
}

fn wait_until_voter(cluster: &LocalCluster, server: &str) {
    cluster.until(&format!("{server} votes"), &["cluster", "member", "list", "--json"], |answer| {
        servers(answer).any(|one| one["name"] == server && one["voter"] == true && one["reachable"] == true)
    });
}

fn servers(answer: &Value) -> impl Iterator<Item = &Value> {
    answer["servers"].as_array().into_iter().flatten()
}

fn leader(cluster: &LocalCluster) -> String {
    let answer = cluster.until("a server leads", &["cluster", "member", "list", "--json"], |answer| {
        servers(answer).any(|one| one["leader"] == true)
    });
    let leader = servers(&answer).find(|one| one["leader"] == true).unwrap();
    leader["name"].as_str().unwrap().to_owned()
}

/// Applies a new revision of the service, and waits until the node runs it.
fn deploy(cluster: &LocalCluster, number: usize) {
    let file = format!(
        "cluster(\"shop\")\nnode(\"n1\", cpu = 1, memory = \"1GiB\")\nservice(\"web\", run = exec([\"sleep\", \"{}\"]))\n",
        1_000 + number
    );
    let file = cluster.environment.write("icefield.star", &file);
    cluster.environment.ok(["apply", "--yes", file.to_str().unwrap()]);
}

#[test]
fn a_server_joins_when_the_leader_is_not_in_the_latest_snapshot() {
    /// More notes than the 5,000 log entries after which a snapshot is made.
    const NOTES: usize = 5_200;
    let mut cluster = LocalCluster::start();
    let login: Value =
        serde_json::from_slice(&fs::read(cluster.environment.path("home/contexts.json")).unwrap()).unwrap();
    let bundle = IdentityDirectory::new(cluster.data("s1")).load().unwrap().unwrap().bundle;
    let keyring = Keyring::new(KeyringContent::new(bundle, None));
    let client = Client::over(keyring.http(HttpOptions::default(), ExpectedPeer::Server), [cluster.url("s1")]);
    let client = client.with_token(login["logins"][0]["token"].as_str().unwrap());
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let notes = stream::iter(0..NOTES).map(|number| {
            let client = client.clone();
            async move { client.note(&number.to_string()).await.unwrap() }
        });
        notes.buffer_unordered(64).for_each(async |_| ()).await;
    });
    join(&mut cluster, "s1", "s2", None);
    join(&mut cluster, "s1", "s3", None);
    // A command gives the servers only a second to name each other, which a busy machine may miss.
    wait_for("the login to know all servers", || {
        cluster.environment.run(["cluster", "member", "list"]);
        let login = fs::read_to_string(cluster.environment.path("home/contexts.json")).unwrap();
        ["s2", "s3"].iter().all(|server| login.contains(&cluster.url(server)))
    });
    cluster.kill("s1");
    join(&mut cluster, "s2", "s4", Some("s1"));
    // Without s3, commits need the vote of the new server.
    cluster.kill("s3");
    cluster.environment.ok(["events", "add", "still here"]);
}

#[test]
fn a_server_joins_at_the_address_of_the_only_server_that_the_snapshot_knows() {
    let mut cluster = LocalCluster::start();
    // The log of a restored cluster begins with a snapshot.
    let paths = [cluster.environment.path("backup"), cluster.environment.path("backup.key"), cluster.data("s1")];
    let [backup, key, data] = paths.each_ref().map(|path| path.to_str().unwrap());
    wait_for("a backup", || cluster.environment.run(["cluster", "backup", backup]).code == Some(0));
    cluster.environment.ok(["cluster", "recovery-key", key]);
    cluster.kill("s1");
    fs::remove_dir_all(data).unwrap();
    let address = cluster.address("s1");
    cluster
        .environment
        .ok(["cluster", "restore", backup, "--key", key, "--name", "s1", "--listen", &address, "--data", data]);
    cluster.server("s1", &[]);
    wait_until_voter(&cluster, "s1");
    join(&mut cluster, "s1", "s2", None);
    join(&mut cluster, "s1", "s3", None);
    cluster.kill("s1");
    cluster.take_address("s4", "s1");
    join(&mut cluster, "s2", "s4", Some("s1"));
}

#[test]
fn a_leader_restarted_at_a_new_address_rejoins() {
    let mut cluster = LocalCluster::start();
    join(&mut cluster, "s1", "s2", None);
    join(&mut cluster, "s1", "s3", None);
    let moved = leader(&cluster);
    let before = cluster.url(&moved);
    cluster.kill(&moved);
    cluster.move_away(&moved);
    assert_ne!(cluster.url(&moved), before);
    cluster.server(&moved, &[]);
    wait_until_voter(&cluster, &moved);
    let other = ["s1", "s2", "s3"].into_iter().find(|server| *server != moved && *server != leader(&cluster)).unwrap();
    cluster.kill(other);
    cluster.environment.ok(["events", "add", "still here"]);
    // The log reports a server that is down only once.
    std::thread::sleep(Duration::from_secs(5));
    wait_for("the report", || cluster.read_log(&leader(&cluster)).contains(&format!("server {other} at")));
    let log = cluster.read_log(&leader(&cluster));
    let reported = log.lines().filter(|line| line.contains(&format!("server {other} at"))).count();
    assert_eq!(reported, 1, "{log}");
    assert!(!log.contains('\u{1b}'), "a file has no colours: {log}");

    // The leader is now the last server, and then gets its quorum back.
    let last = leader(&cluster);
    let follower = ["s1", "s2", "s3"].into_iter().find(|server| *server != other && *server != last).unwrap();
    let before = cluster.read_log(&last).len();
    cluster.kill(follower);
    wait_for("the loss of the quorum", || {
        cluster.read_log(&last)[before..].contains("no quorum: replicas keep running")
    });
    cluster.server(follower, &[]);
    wait_for("the return of the quorum", || cluster.read_log(&last)[before..].contains("the quorum is restored"));
}

mod platforms {
    use super::*;

    #[test]
    fn all_servers_are_replaced_one_by_one_and_clients_stay_connected() {
        let mut cluster = LocalCluster::start();
        let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
        // The node and the user know only the first server.
        cluster.agent("n1", &["s1"], &["--join", &token]);
        join(&mut cluster, "s1", "s2", None);
        join(&mut cluster, "s1", "s3", None);
        deploy(&cluster, 0);
        let knows = |cluster: &LocalCluster, server: &str| {
            let url = cluster.url(server);
            let known = cluster.data("n1").join("servers.json");
            wait_for(&format!("the node to know {server}"), || {
                fs::read_to_string(&known).is_ok_and(|text| text.contains(&url))
            });
        };
        for (number, (old, new, by)) in
            [("s1", "s4", "s2"), ("s2", "s5", "s3"), ("s3", "s6", "s4")].into_iter().enumerate()
        {
            knows(&cluster, by);
            cluster.kill(old);
            join(&mut cluster, by, new, Some(old));
            knows(&cluster, new);
            deploy(&cluster, 1 + number);
        }
        let all = cluster.environment.json(["cluster", "member", "list", "--json"]);
        assert_eq!(servers(&all).map(|one| one["name"].as_str().unwrap()).collect::<Vec<_>>(), ["s4", "s5", "s6"]);

        // The servers that the agent has learned of survive its restart, although its arguments still name only the first
        // one. The file with the token that it joined with may be gone.
        cluster.kill("n1");
        cluster.agent("n1", &["s1"], &["--join", "@gone"]);
        deploy(&cluster, 9);

        // A server that was replaced while it was down exits at its next start.
        cluster.server("s2", &[]);
        let log = cluster.ended("s2");
        assert!(log.contains("server s2 was removed from the cluster"), "{log}");
        cluster.server("s2", &[]);
        let log = cluster.ended("s2");
        assert!(log.contains("to join again, it needs an empty data directory"), "it has noted that: {log}");
    }
}
