//! Clusters with users and several servers.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use icefield_lab::{TestImage, TestRegistry, require};

use super::{assert_has, declaring};
use crate::common::Outcome;
use crate::common::git::Pusher;
use crate::common::secure::{LocalCluster, wait_for};

/// The grant that the services of [`declaring`] need.
const TRUSTED_SHOP: &str = "namespace('shop', host_processes = True)\n";

/// Starts a cluster with one server and one node. `more` are further lines of the fleet's file.
fn cluster(more: &str) -> LocalCluster {
    let mut cluster = LocalCluster::start();
    let fleet = cluster
        .environment
        .write("fleet.star", &format!("cluster(\"c\")\nnode(\"n1\", cpu = 4, memory = \"4GiB\")\n{more}"));
    cluster.environment.ok(["apply", "--yes", &fleet.display().to_string()]);
    cluster.join(&["n1"]);
    cluster
}

/// Starts the endpoint of a server as the process `git-SERVER`, and returns its ports for SSH and HTTPS.
fn endpoint(cluster: &mut LocalCluster, server: &str) -> [u16; 2] {
    endpoint_with(cluster, server, &[])
}

/// Like [`endpoint`], with further options of `git serve`.
fn endpoint_with(cluster: &mut LocalCluster, server: &str, options: &[&str]) -> [u16; 2] {
    let [ssh, https] = ["ssh", "https"].map(|kind| cluster.address(&format!("{kind}-{server}")));
    let mut arguments: Vec<OsString> =
        ["git", "serve", "--server", &cluster.url(server), "--ssh", &ssh, "--https", &https].map(Into::into).into();
    arguments.extend([
        "--data".into(),
        cluster.data(server).into(),
        "--socket".into(),
        cluster.environment.path(&format!("{server}.sock")).into(),
    ]);
    arguments.extend(options.iter().copied().map(OsString::from));
    cluster.spawn(&format!("git-{server}"), arguments);
    wait_for("the endpoint", || TcpStream::connect(&ssh).is_ok());
    [ssh, https].map(|address| address.rsplit_once(':').unwrap().1.parse().unwrap())
}

/// Creates a user with a key. Returns the user and their token.
fn user(cluster: &LocalCluster, name: &str, rights: &[&str], port: u16) -> (Pusher, String) {
    let mut pusher = Pusher::new(&cluster.environment, name);
    pusher.port = port;
    let token =
        cluster.token(&[&["auth", "token", "create", name, "--ssh-key", &pusher.public_key()], rights].concat());
    (pusher, token)
}

#[test]
fn a_plain_compose_project_is_admitted_under_a_memory_quota() {
    require::programs(&["podman", "/bin/busybox"]);
    let registry = TestRegistry::start();
    registry.push("library/busybox", "1.37", &TestImage::busybox());
    let mut cluster = cluster("namespace(\"blog\", memory = \"2GiB\")\n");
    cluster.environment.set("ICEFIELD_REGISTRY_MIRROR", format!("http://{}", registry.address()));
    // The registry is on loopback.
    let [port, _] = endpoint_with(&mut cluster, "s1", &["--build-network", "host"]);
    let (bob, _) = user(&cluster, "bob", &["--role", "deployer", "--namespace", "blog"], port);
    bob.commit(&[(
        "compose.yaml",
        "services: {web: {image: 'busybox:1.37'}, api: {image: 'busybox:1.37', mem_limit: 128m}}",
    )]);
    let said = bob.push("blog", "-o dry-run main main:staging");
    assert_has(&said, &["web: limited to 256 MiB", "+ service blog/api", "+ service blog-staging/web"]);
    assert!(!said.contains("memory_limit"), "{said}");

    bob.commit(&[("icefield.star", &declaring("a").replace("cpu =", "memory_limit = \"unlimited\", cpu ="))]);
    bob.refused("blog", "-o dry-run main", "remove memory_limit");
}

#[test]
fn keys_are_accepted_immediately_after_a_ca_rotation() {
    let mut cluster = cluster("");
    let [port, _] = endpoint(&mut cluster, "s1");
    let (anna, _) = user(&cluster, "anna", &["--role", "viewer"], port);
    // Once is not enough: the endpoint's periodic reload may happen to come in time.
    for _ in 0..3 {
        cluster.environment.ok(["auth", "ca", "rotate", "--spread", "0s"]);
        wait_for("the rotation", || cluster.environment.json(["auth", "ca", "status", "--json"])["phase"].is_null());
        let outcome = anna.ssh(&[], "status");
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
    }
}

#[test]
fn the_listener_has_no_privileges_and_cannot_pass_for_a_server() {
    require::root();
    require::program("curl");
    let mut cluster = LocalCluster::start();
    let [_, https] = endpoint(&mut cluster, "s1");
    let accepts = |name: &str| {
        let authority = cluster.environment.write("authority.pem", &cluster.environment.ok(["auth", "ca", "export"]));
        let mut curl = Command::new("curl");
        curl.args(["--noproxy", "*", "--resolve", &format!("{name}:{https}:127.0.0.1"), "--cacert"]).arg(authority);
        curl.arg(format!("https://{name}:{https}/")).output().unwrap().status.success()
    };
    assert!(accepts("git.icefield") && !accepts("server.icefield"));

    let endpoint = cluster.pid("git-s1");
    let children = fs::read_to_string(format!("/proc/{endpoint}/task/{endpoint}/children")).unwrap();
    let listener = std::path::Path::new("/proc").join(children.trim());
    let status = fs::read_to_string(listener.join("status")).unwrap();
    assert_has(&status, &["CapPrm:\t0000000000000000", "NoNewPrivs:\t1"]);
    assert!(!status.contains("Uid:\t0"), "{status}");
    let files: Vec<_> = fs::read_dir(listener.join("root")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(files, ["socket"]);
    assert_ne!(fs::read_link(listener.join("ns/net")).unwrap(), fs::read_link("/proc/self/ns/net").unwrap());

    cluster.environment.ok(["auth", "ca", "rotate", "--spread", "0s"]);
    cluster.until("the rotation ends", &["auth", "ca", "status", "--json"], |status| {
        status["authorities"].as_array().unwrap().len() == 1 && status["phase"].is_null()
    });
    wait_for("a certificate of the new CA", || accepts("git.icefield"));
    cluster.kill("git-s1");
    wait_for("the listener's exit", || TcpStream::connect(("127.0.0.1", https)).is_err());
}

#[test]
fn teams_are_isolated_from_each_other() {
    let mut cluster = cluster(
        "namespace('shop', replicas = 2, host_processes = True); namespace('shop-eu', host_processes = True)\n\
         push(repositories = 1, storage = '100KiB')\n",
    );
    let [port, _] = endpoint(&mut cluster, "s1");
    let (anna, annas) = user(&cluster, "anna", &["--role", "deployer", "--namespace", "shop"], port);
    let (bert, _) = user(&cluster, "bert", &["--role", "deployer", "--namespace", "shop-eu"], port);
    let (vera, _) = user(&cluster, "vera", &["--role", "viewer"], port);
    bert.commit(&[("icefield.star", &declaring("of-bert"))]);
    bert.push("shop-eu", "main");
    let variables = r#"env = {"KEY": secret("key"), "PASSWORD": secret("password", generate = True)}, cpu ="#;
    let with_secret = declaring("$$KEY").replace("cpu =", variables);
    anna.commit(&[("icefield.star", &with_secret)]);
    let value = cluster.environment.write("value", "for-staging").display().to_string();
    let set =
        |namespace| cluster.run_as(&annas, &["secret", "set", "key", "--namespace", namespace, "--file", &value]).code;
    assert_eq!(
        [set("shop-staging"), set("shop-eu"), set("shop-eu-x"), set("bank")],
        [Some(0), Some(1), Some(1), Some(1)]
    );
    anna.refused("shop", "main main:staging", "--namespace shop");
    assert_eq!(anna.ssh(&[], "logs shop-staging/web").stdout, "for-staging\n");

    anna.commit(&[("icefield.star", &declaring("a"))]);
    anna.refused("shop-eu", "main:other", "may only use namespaces");
    anna.refused("shop", "main:eu main:eu-x", "belongs to another team");
    assert_has(&anna.git(&["fetch", &anna.url("shop-eu")]).stderr, &["may only use namespaces"]);
    for command in ["logs shop-eu/web", "status shop-eu", "rollback shop-eu"] {
        let outcome = anna.ssh(&[], command);
        assert!(outcome.code == Some(1) && outcome.stdout.is_empty(), "{outcome:#?}");
    }
    assert!(!anna.ssh(&[], "status").stdout.contains("shop-eu"));
    anna.commit(&[("icefield.star", &declaring("a").replace("cpu =", "namespace = \"shop-eu\", cpu ="))]);
    anna.refused("shop", "main", "is restricted to namespace shop");
    vera.commit(&[("icefield.star", "")]);
    vera.refused("shop", "main", "has the role viewer");
    assert_has(&vera.ssh(&[], "status").stdout, &["shop-eu/web"]);

    anna.commit(&[("icefield.star", &declaring("a").replace("cpu =", "replicas = 2, cpu ="))]);
    anna.refused("shop", "main", "quota of shop");
    anna.refused("shop/second", "main", "quota of 1 repositories reached");
    let noise: String = (0..20_000_u64)
        .map(|number| {
            format!("{:x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(17).wrapping_mul(number | 1))
        })
        .collect();
    anna.commit(&[("icefield.star", ""), ("noise", &noise)]);
    anna.refused("shop", "main", "exceeds your quota of 100KiB");

    assert_has(&cluster.environment.ok(["cluster", "audit"]), &["repository shop, branch staging", "user anna"]);
    assert_has(
        &cluster.environment.run(["auth", "token", "keys", "vera", &anna.public_key()]).stderr,
        &["SSH key already belongs to anna"],
    );
    cluster.environment.ok(["auth", "token", "revoke", "anna"]);
    assert_has(&anna.ssh(&[], "status").stderr, &["Permission denied"]);
}

#[test]
fn a_namespace_stays_with_the_team_that_used_it_first() {
    let mut cluster = cluster("namespace('blog', host_processes = True)\n");
    let [port, _] = endpoint(&mut cluster, "s1");
    let (operator, _) = user(&cluster, "olga", &["--role", "admin"], port);
    let (tenant, token) = user(&cluster, "tom", &["--role", "deployer", "--namespace", "blog"], port);
    let environment = &cluster.environment;
    let value = environment.write("value", "canary").display().to_string();
    let set_secret = |options: &str| {
        environment.run(["secret", "set", "api-key", "--file", &value].into_iter().chain(options.split(' ')))
    };
    let tenants_secrets = || cluster.run_as(&token, &["secret", "list"]).stdout;
    let with_data = r#"env = {"KEY": secret("api-key")}, volumes = {"data": volume()}, routes = [], cpu ="#;
    for pusher in [&operator, &tenant] {
        pusher.commit(&[("icefield.star", &declaring("$$KEY").replace("cpu =", with_data))]);
    }

    // The operator is first.
    assert_eq!(set_secret("--namespace blog-admin").code, Some(0));
    assert!(!tenants_secrets().contains("api-key"));
    operator.push("blog-admin", "main");
    operator.push("blog-admin", "-o confirm :main");
    tenant.refused("blog", "main:admin", "belongs to another team");
    assert_has(&environment.ok(["cluster", "audit"]), &["rejected: namespace blog-admin belongs to another team"]);
    operator.push("blog-admin", "main");

    // The tenant is first.
    tenant.refused("blog", "main:qa", "--namespace blog-qa --team blog");
    assert_eq!(set_secret("--namespace blog-qa --team blog").code, Some(0));
    assert_has(&tenants_secrets(), &["api-key"]);
    tenant.push("blog", "main:qa");
    let reason = "blog-qa is an environment of the team blog";
    assert_has(&set_secret("--namespace blog-qa").stderr, &[reason, "--team blog"]);
    operator.refused("blog-qa", "main", reason);
    let capturing = environment.run(["auth", "token", "create", "fred", "--role", "viewer", "--namespace", "blog-qa"]);
    assert_has(&capturing.stderr, &[reason]);
}

#[test]
fn a_push_whose_endpoint_dies_is_rolled_back() {
    let mut cluster = cluster(TRUSTED_SHOP);
    let [port, _] = endpoint(&mut cluster, "s1");
    let (anna, _) = user(&cluster, "anna", &["--role", "deployer", "--namespace", "shop"], port);
    let good = anna.commit(&[("icefield.star", &declaring("good"))]);
    anna.push("shop", "main");
    let slow = declaring("slow").replace("\"0s\"", "\"5m\"");
    anna.commit(&[("icefield.star", &slow)]);
    let mut push = anna.command(&["push", "-q", &anna.url("shop"), "main"]).spawn().unwrap();
    let runs = |cluster: &LocalCluster, version: &str| {
        cluster.environment.run(["logs", "shop/web", "-n", "1"]).stdout.trim() == version
    };
    wait_for("the new release", || runs(&cluster, "slow"));
    cluster.kill("git-s1");
    assert!(!push.wait().unwrap().success());

    // The next push waits until the leader has rolled back, so its own rollback target is the good release.
    endpoint(&mut cluster, "s1");
    assert_eq!(anna.branch("shop", "main"), Some(good));
    anna.commit(&[("icefield.star", &declaring("good")), ("README", "")]);
    assert_has(&anna.push("shop", "-o dry-run main"), &["no changes"]);
    wait_for("the old release", || runs(&cluster, "good"));
}

#[test]
fn a_push_survives_the_loss_of_its_server() {
    let mut cluster = cluster(TRUSTED_SHOP);
    for server in ["s2", "s3"] {
        let token = cluster.token(&["auth", "join-token", "create", "--as-server"]);
        cluster.server(server, &["--join", &cluster.url("s1"), "--token", &token]);
    }
    let voters = |answer: &serde_json::Value| {
        answer["servers"].as_array().unwrap().iter().filter(|server| server["voter"] == true).count()
    };
    cluster.until("all servers vote", &["cluster", "member", "list", "--json"], |answer| voters(answer) == 3);
    let ports: BTreeMap<&str, [u16; 2]> =
        ["s1", "s2", "s3"].map(|server| (server, endpoint(&mut cluster, server))).into();
    let (mut anna, token) = user(&cluster, "anna", &["--role", "deployer", "--namespace", "shop"], ports["s3"][0]);

    // Of two pushes to one branch at two servers, one wins, and that is the one that runs.
    let base = anna.commit(&[("icefield.star", &declaring("base"))]);
    anna.push("shop", "main");
    let rivals = [("s1", "one"), ("s2", "two")].map(|(server, version)| {
        anna.ok(&["reset", "-q", "--hard", &base]);
        let commit = anna.commit(&[("icefield.star", &declaring(version))]);
        (format!("ssh://git@127.0.0.1:{}/shop", ports[server][0]), commit, version)
    });
    let pushes = rivals
        .each_ref()
        .map(|(url, commit, _)| anna.command(&["push", "-q", url, &format!("{commit}:main")]).spawn().unwrap());
    let won = pushes.map(|mut push| push.wait().unwrap().success());
    assert_eq!(won.iter().filter(|won| **won).count(), 1);
    let (_, winner, version) = &rivals[usize::from(won[1])];
    assert_eq!(
        (anna.branch("shop", "main").as_ref(), anna.ssh(&[], "logs shop/web -n 1").stdout.trim()),
        (Some(winner), *version)
    );

    anna.ok(&["reset", "-q", "--hard", winner]);
    let last = anna.commit(&[("icefield.star", &declaring("last"))]);
    anna.port = ports["s1"][0];
    anna.push("shop", "main");
    for process in ["git-s1", "s1"] {
        cluster.kill(process);
    }
    for directory in ["s1", "s1-git"] {
        fs::remove_dir_all(cluster.data(directory)).unwrap();
    }
    anna.port = ports["s2"][0];
    wait_for("a clone from another server", || {
        anna.git(&["clone", "-q", &anna.url("shop"), "../copy"]).code == Some(0)
    });
    assert_eq!(anna.ok(&["-C", "../copy", "rev-parse", "HEAD"]), last);

    let authority = cluster.environment.path("authority.pem");
    let port = ports["s3"][1];
    fs::write(&authority, cluster.environment.ok(["auth", "ca", "export", "--server", &cluster.url("s2")])).unwrap();
    let settings = [
        format!("http.sslCAInfo={}", authority.display()),
        format!("http.curloptResolve=git.icefield:{port}:127.0.0.1"),
    ];
    let by_https = |token: &str, words: &[&str]| {
        let url = format!("https://anna:{token}@git.icefield:{port}/shop.git");
        let mut git = anna.command(&[&["-c", &settings[0], "-c", &settings[1], words[0], &url], &words[1..]].concat());
        Outcome::from(git.env_remove("GIT_SSL_CAINFO").output().unwrap())
    };
    anna.commit(&[("icefield.star", &declaring("by-https"))]);
    assert_has(&by_https("guess", &["push", "main"]).stderr, &["Authentication failed"]);
    assert_has(&by_https(&token, &["push", "main"]).stderr, &["✓ shop is deployed", "main -> main"]);
    assert_eq!(by_https(&token, &["clone", "../other"]).code, Some(0));
}

#[test]
fn the_system_sshd_forwards_users_by_their_keys() {
    require::root();
    require::program("sshd");
    let mut cluster = cluster(TRUSTED_SHOP);
    endpoint(&mut cluster, "s1");
    let address = cluster.address("sshd");
    let (anna, _) = user(
        &cluster,
        "anna",
        &["--role", "deployer", "--namespace", "shop"],
        address.rsplit_once(':').unwrap().1.parse().unwrap(),
    );
    let host = Pusher::new(&cluster.environment, "host").public_key();
    // sshd runs only programs in directories of root.
    let settings = format!(
        "ListenAddress {address}\nHostKey {}\nPidFile none\nAuthorizedKeysFile none\nAcceptEnv GIT_PROTOCOL\nAuthorizedKeysCommandUser root\n\
         AuthorizedKeysCommand /usr/bin/env {} git keys --socket {} %t %k\n",
        host.trim_end_matches(".pub"),
        env!("CARGO_BIN_EXE_icefield"),
        cluster.environment.path("s1.sock").display()
    );
    fs::create_dir_all("/run/sshd").unwrap();
    let mut sshd = Command::new("/usr/sbin/sshd");
    cluster.start_process(
        "sshd",
        sshd.args(["-D", "-e", "-f"]).arg(cluster.environment.write("sshd", &settings)),
        &BTreeMap::new(),
    );
    wait_for("sshd", || TcpStream::connect(&address).is_ok());
    let url = |repository| format!("ssh://root@{address}/{repository}");
    let commit = anna.commit(&[("icefield.star", &declaring("a"))]);
    assert_has(&anna.git(&["push", &url("shop"), "main"]).stderr, &["✓ shop is deployed"]);
    assert_has(&anna.ok(&["ls-remote", &url("shop")]), &[&commit]);
    assert_has(&anna.git(&["push", &url("bank"), "main"]).stderr, &["may only use namespaces shop"]);
    assert_has(&anna.ssh(&["-l", "root"], "id").stderr, &["unrecognized subcommand"]);
    let stranger = Pusher::new(&cluster.environment, "stranger");
    assert_has(&stranger.git(&["ls-remote", &url("shop")]).stderr, &["Permission denied"]);
}

#[test]
fn a_build_reaches_neither_the_server_nor_private_networks_nor_a_clouds_metadata() {
    let mut cluster = cluster("");
    let [port, _] = endpoint(&mut cluster, "s1");
    let (anna, _) = user(&cluster, "anna", &["--role", "deployer", "--namespace", "shop"], port);
    let private = TcpListener::bind("127.0.0.1:0").unwrap();
    private.set_nonblocking(true).unwrap();
    for host in ["127.0.0.1", "10.0.2.2", "169.254.169.254", "168.63.129.16", "10.65.0.2", "192.168.0.1"] {
        let url = format!("http://{host}:{}/x", private.local_addr().unwrap().port());
        anna.commit(&[("icefield.star", &format!("service(\"web\", run = exec([\"x\"], package = fetch({url:?})))"))]);
        anna.refused("shop", "main", "refused");
    }
    assert!(private.accept().is_err());
}
