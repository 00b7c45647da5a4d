//! Containers: image sources, settings and failure modes.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;

use icefield_lab::{TestImage, TestRegistry, require};
use serde_json::{Value, json};

use crate::common::conformance::{COMMAND, Node, Subject, conform};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, all_healthy, output};

const HEAD: &str = "cluster(\"c\")\nnode(\"n\", cpu = 1, memory = \"1GiB\")\n";

fn saying(text: &str) -> TestImage {
    let command = json!(["sh", "-c", "trap exit USR1; cat /text; sleep 1000 & wait"]);
    TestImage::busybox()
        .file("/text", &format!("{text}\n"), 0o644)
        .set("Cmd", command)
        .set("StopSignal", json!("SIGUSR1"))
}

/// Returns the error of `icefield build` for a container that it must reject.
fn refused(environment: &TestEnvironment, image: &str) -> String {
    environment.write("icefield.star", &format!("{HEAD}service(\"web\", run = container({image}))\n"));
    let outcome = environment.run(["build"]);
    assert_eq!(outcome.code, Some(1), "{image}: {outcome:#?}");
    outcome.stderr
}

#[test]
fn a_private_image_is_pinned_and_pulled_once() {
    require::programs(&["podman", "/bin/busybox"]);
    let registry = TestRegistry::start_with_login();
    let first = registry.push("shop/web", "1", &saying("first"));
    let mut node = Node::new(46);
    node.join(&[]);
    let address = registry.address();
    let declare = |more: &str| {
        node.declare(&format!(
            "service(\"web\", run = container(\"{address}/shop/web:1\"{more}), memory = \"32MiB\", stop_grace = \"5m\",\n\
             update = rolling(healthy_for = \"100ms\"))\n"
        ));
    };
    declare("");
    assert!(node.cluster.environment.run(["apply", "--yes"]).stderr.contains("credentials = secret("));
    declare(", credentials = secret(\"registry\")");
    let logins = json!({"auths": {&address: {"auth": "YWRhOnNlY3JldA=="}}}).to_string();
    node.run_with(&["secret", "set", "registry"], &logins);
    node.ok(&["apply", "--yes"]);
    let log = || node.cluster.environment.run(["logs", "web/0", "--tail", "1"]).stdout;
    wait_for("the first image", || log() == "first\n");
    assert!(node.ok(&["cluster", "audit"]).contains("read registry credentials from registry"));

    // The tag moves. Replicas stay with their digest until they are updated, which needs the image's own stop signal to be quick.
    registry.push("shop/web", "1", &saying("second"));
    node.ok(&["apply", "--yes"]);
    assert!(fs::read_to_string(node.data().join("generation.json")).unwrap().contains(&first));
    node.ok(&["apply", "--yes", "--pull", "--timeout", "2m"]);
    wait_for("the second image", || log() == "second\n");
    let requests = fs::read_to_string(registry.directory().join("log")).unwrap();
    let manifest: Value = serde_json::from_slice(&saying("first").manifest()).unwrap();
    let base = format!("\"GET /v2/shop/web/blobs/{}", manifest["layers"][0]["digest"].as_str().unwrap());
    assert_eq!(requests.matches(&base).count(), 1, "both images have this layer");

    // A rollback needs no registry, and no node has seen the credentials.
    drop(registry);
    node.ok(&["rollout", "undo", "web"]);
    wait_for("the first image again", || log() == "first\n");
    let found = Command::new("grep").args(["-rqsF", "-D", "skip", "YWRhOnNlY3JldA"]).arg(node.data()).status().unwrap();
    assert!(!found.success());
}

/// Serves an image like a registry that wants a token. The repository's name says how it misbehaves.
fn serve_hostile(image: &TestImage) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let challenge = format!("401 No\r\nWWW-Authenticate: Bearer realm=\"http://{address}/token\",service=\"s\"");
    let manifest = image.manifest();
    let config = image.config();
    let layer = image.layers().remove(0);
    let of_config =
        serde_json::from_slice::<Value>(&manifest).unwrap()["config"]["digest"].as_str().unwrap().to_owned();
    std::thread::spawn(move || {
        let mut hanging = Vec::new();
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
            let has = |text: &str| head.contains(text);
            let (status, body) = match () {
                () if has("/token?scope=repository") && has("&service=s") => ("200 OK", br#"{"token": "t"}"#.to_vec()),
                () if !has("Bearer t") => (challenge.as_str(), Vec::new()),
                () if has("/hangs/") => {
                    hanging.push(stream);
                    continue;
                }
                () if has("/absent/") => ("404 No", Vec::new()),
                () if has("HEAD ") => ("200 OK", Vec::new()),
                () if has("/endless/") => ("200 OK", vec![b' '; 5 << 20]),
                () if has("/manifests/") => ("200 OK", manifest.clone()),
                () if has(&of_config) => ("200 OK", config.clone()),
                () if has("/lies/") => ("200 OK", vec![0; layer.len()]),
                () => ("200 OK", layer.clone()),
            };
            let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
            let _ = stream.write_all(&[head.as_bytes(), &body].concat());
        }
    });
    address
}

#[test]
fn a_hanging_or_malicious_registry_is_reported() {
    require::program("/bin/busybox");
    let environment = TestEnvironment::new();
    let address = serve_hostile(&TestImage::busybox());
    let wrong = format!("good@sha256:{}", "0".repeat(64));
    let cases = [
        ("absent", "not found in the registry"),
        ("hangs", "timed out after 10s"),
        ("endless", "exceeds the size limit"),
        ("lies", "digest mismatch: expected sha256:"),
        (&wrong, "digest mismatch: expected sha256:"),
    ];
    for (name, reason) in cases {
        let said = refused(&environment, &format!("\"{address}/{name}\""));
        assert!(said.contains(reason) && said.contains("cannot pull"), "{name}: {said}");
    }
    let mut left = fs::read_dir(environment.path("home/packages/images")).unwrap().flatten();
    assert!(left.all(|entry| entry.path().is_file()), "no half of a layer stays");
    environment.write("icefield.star", &format!("{HEAD}service(\"web\", run = container(\"{address}/good\"))\n"));
    environment.ok(["build"]);
}

/// Returns a tar archive with one malicious entry.
fn hostile_tar(name: &str, kind: tar::EntryType) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.set_entry_type(kind);
    header.set_mode(0o666);
    header.set_size(0);
    header.set_device_major(1).unwrap();
    header.set_device_minor(1).unwrap();
    header.set_cksum();
    [header.as_bytes(), &[0; 1024][..]].concat()
}

#[test]
fn a_hostile_archive_is_refused() {
    let environment = TestEnvironment::new();
    for (name, kind, reason) in [
        ("../../escaped", tar::EntryType::Regular, "escapes the archive root"),
        ("mem", tar::EntryType::Char, "neither a file"),
    ] {
        fs::write(environment.path("image.tar"), hostile_tar(name, kind)).unwrap();
        assert!(refused(&environment, "archive(\"image.tar\")").contains(reason), "{name}");
    }
}

const SETTINGS: &str = r#"
def one(name, run, **more):
    service(name, run = run, memory = "32MiB", stop_grace = "1s", update = rolling(deadline = "1h"), **more)
one("good", container(archive("good.tar"), ["1000"], entrypoint = ["sleep"], user = "web", tmpfs = ["/cache"],
        mounts = {"/site": directory("site"), "/var/lib/data": "data"}),
    volumes = {"data": volume()}, env = {"KEY": secret("key"), "LD_PRELOAD": "/nowhere.so"},
    files = [file("/run/secrets/key", content = secret("key"))],
    process = process(read_only_root = True, workdir = "/site", limits = {"nofile": 99}))
one("mighty", container(archive("good.tar"), ["sleep", "1000"], network = "host", devices = ["/dev/fuse"],
    mounts = {"/node": node_path("/etc")}), user = "root")
one("device", container(archive("device.tar"), ["sleep", "1000"]))
one("escape", container(archive("escape.tar"), ["sleep", "1000"]))
one("nested", container(archive("good.tar"), ["true"], mounts = {"/site": directory("site")}, tmpfs = ["/site/cache"]))
one("etc", container(archive("good.tar"), ["true"], mounts = {"/etc": directory("site")}))
one("garbage", container(archive("garbage.tar"), ["true"]))
one("missing", container(archive("good.tar"), entrypoint = ["nope"]))
one("empty", container(archive("good.tar")))
"#;

/// Keeps removing the agents' empty cgroup in systemd's v1 hierarchy until the result is dropped, as an agent does when its last replica
/// exits.
fn remove_empty_groups() -> std::sync::Arc<()> {
    let guard = std::sync::Arc::new(());
    let wanted = std::sync::Arc::downgrade(&guard);
    std::thread::spawn(move || {
        while wanted.strong_count() > 0 {
            let _ = fs::remove_dir("/sys/fs/cgroup/systemd/icefield");
        }
    });
    guard
}

#[test]
fn settings_are_enforced_and_broken_containers_are_isolated() {
    require::root();
    require::programs(&["podman", "/bin/busybox"]);
    let mut node = Node::new(47);
    let at = |name: &str| node.cluster.environment.path(name);
    TestImage::busybox().write_archive(&at("good.tar"));
    TestImage::busybox().layer(hostile_tar("mem", tar::EntryType::Char)).write_archive(&at("device.tar"));
    TestImage::busybox().layer(hostile_tar("../../escaped", tar::EntryType::Regular)).write_archive(&at("escape.tar"));
    TestImage::busybox().layer(vec![7; 4_000]).write_archive(&at("garbage.tar"));
    node.cluster.environment.write("site/text", "site\n");
    node.join(&["--allow-user", "root"]);
    node.run_with(&["secret", "set", "key"], "a-rare-value");
    node.declare(SETTINGS);
    let neighbour = remove_empty_groups();
    node.apply(&[]);
    let good = node.healthy("good");
    drop(neighbour);
    node.says("garbage", "cannot unpack its image");
    node.says("escape", "layer entry \"../../escaped\" escapes the layer root");
    node.says("nested", "cannot mount /site/cache: the directory at /site is read-only, and has no cache");
    node.says("etc", "cannot mount /etc as a whole");
    node.says("missing", "\"nope\": executable file not found");
    node.says("empty", "the image has no entrypoint or command");
    let script = "id -u; cat text /run/secrets/key; echo; ulimit -n; touch /cache/a /var/lib/data/a && ls $VOLUME_DATA
        touch /bin/a text 2>&1 | grep -c Read-only; grep NoNewPrivs /proc/self/status";
    assert_eq!(node.shell("good", script), "33\nsite\na-rare-value\n99\na\n2\nNoNewPrivs:\t1\n");
    let volume = crate::common::volume_data(&node.data(), "good/0").unwrap();
    let owner = std::os::unix::fs::MetadataExt::uid(&fs::metadata(volume.join("a")).unwrap());
    assert_eq!(
        owner.checked_sub(2_000_000_000).map(|id| id % 65_536),
        Some(33),
        "no user of the container is one of the node"
    );
    let on_disk = Command::new("grep")
        .args(["-rlsF", "-D", "skip", "--exclude-dir=merged", "a-rare-value"])
        .arg(node.data())
        .output();
    assert_eq!(String::from_utf8_lossy(&on_disk.unwrap().stdout), "", "no secret is on a disk");

    node.healthy("mighty");
    let own = fs::read_link("/proc/self/ns/net").unwrap();
    let shown = node.shell("mighty", "readlink /proc/self/ns/net; test -c /dev/fuse && cat /node/passwd");
    assert_eq!(shown, format!("{}\n{}", own.display(), fs::read_to_string("/etc/passwd").unwrap()));
    node.healthy("device");
    assert_eq!(node.shell("device", "test -e /mem || echo left out"), "left out\n");
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", good["pid"])).unwrap();
    assert!(groups.contains("/good-0"), "Podman and the network are limited, too: {groups}");
    assert_eq!(node.healthy("good")["pid"], good["pid"]);
    node.declare("");
    node.apply(&[]);
    node.wait_for_cleanup();
}

/// A Podman wrapper that is killed during its first `pull` and its first `run`. That leaves runc's temporary PID file, as a power cut can.
const KILLED_PODMAN: &str = r#"#!/bin/sh
PATH=${PATH#*:}
for word in "$@"; do
  case $word in pull | run)
    if mkdir "$0.$word" 2> /dev/null; then
      podman "$@" &
      if [ $word = run ]; then
        while [ "$1" != --pidfile ]; do shift; done
        until [ -e "$2" ] || ! kill -0 $!; do sleep 0.01; done
        touch "${2%/*}/.${2##*/}"
      else
        sleep 0.05
      fi
      kill -9 $! $$
    fi
  esac
done
exec podman "$@"
"#;

#[test]
fn a_killed_podman_and_a_full_disk_are_reported_and_recovered_from() {
    require::root();
    require::programs(&["podman", "/bin/busybox", "unshare"]);
    let mut node = Node::new(48);
    let podman = node.cluster.environment.write("bin/podman", "");
    icefield_lab::write_script(&podman, KILLED_PODMAN);
    let path = format!("{}:{}", podman.parent().unwrap().display(), std::env::var("PATH").unwrap());
    node.cluster.environment.set("PATH", path);
    TestImage::busybox().write_archive(&node.cluster.environment.path("image.tar"));
    let data = node.data().display().to_string();
    node.prepare_agent(&format!("mkdir -p {data} && mount -t tmpfs -o size=200m,mode=711 tmpfs {data}"));
    node.join(&[]);
    node.declare(
        "service(\"web\", run = container(archive(\"image.tar\"), [\"sleep\", \"1000\"]), memory = \"32MiB\", stop_grace = \"1s\",\n\
         restart = restart(backoff = \"2s\"))\n",
    );
    node.apply(&[]);
    node.says("web", "is full");
    let agent = node.agent_pid().to_string();
    let grown = Command::new("nsenter").args(["-m", "-t", &agent, "mount", "-o", "remount,size=1g", &data]).status();
    assert!(grown.unwrap().success());
    node.says("web", "podman was killed");
    node.says("web", "Podman was killed while it started");
    node.healthy("web");
    let known = fs::read_to_string(format!("/proc/{agent}/root{data}/containers/podman/podman.json")).unwrap();
    let memory = serde_json::from_str::<Value>(&known).unwrap()["memory"].as_str().unwrap().to_owned();
    let containers = fs::read_dir(format!("{memory}/overlay-containers")).unwrap().flatten();
    assert_eq!(containers.filter(|entry| entry.path().is_dir()).count(), 1, "the first container is gone");
}

#[test]
fn an_agent_that_is_not_root_runs_containers() {
    require::root();
    require::programs(&["podman", "/bin/busybox", "unshare"]);
    let mut node = Node::new(49);
    TestImage::busybox().write_archive(&node.cluster.environment.path("image.tar"));
    node.run_as_nobody();
    node.join(&[]);
    let run = format!("container(archive(\"image.tar\"), {COMMAND})");
    conform(&mut node, &Subject { run: &run, memory: 32, reports_exit: true, has_limits: false });
    assert!(node.cluster.read_log("n49").contains("this agent is not root"));
}

const TWO: &str = r#"
cluster("two")
node("a", cpu = 1, memory = "1GiB")
node("b", cpu = 1, memory = "1GiB")
def one(name, command, **more):
    service(name, run = container(dockerfile("app", args = {"FILE": "text"}), command, publish = {"http": 8080}),
        ports = {"http": 80}, memory = "32MiB", stop_grace = "1s", drain = "0s", update = rolling(healthy_for = "100ms"), **more)
one("db", ["httpd", "-f", "-p", "80", "-h", "/site"], health = http("/text", port = "http"))
one("web", ["sh", "-c", "trap 'cat /etc/peers' HUP; while :; do sleep 1 & wait; done"], after = ["db"],
    files = [file("/etc/peers", content = template("{{ endpoints.db.http | length }} of db\n"), reload = signal("HUP"))])
"#;

#[test]
fn dockerfile_containers_discover_each_other_and_rebuild_on_change() {
    require::programs(&["podman", "/bin/busybox"]);
    let registry = TestRegistry::start();
    registry.push("library/busybox", "latest", &TestImage::busybox());
    let mut environment = TestEnvironment::new();
    registry.podman_environment().into_iter().for_each(|(name, value)| environment.set(&name, value));
    environment.write("app/Dockerfile", "FROM docker.io/library/busybox\nARG FILE\nCOPY $FILE /site/\n");
    environment.write("app/text", "first");
    // A build for other nodes has left this behind.
    let import = "tar -c -T /dev/null | podman import --arch s390x - docker.io/library/busybox";
    output(Command::new("sh").args(["-c", import]).envs(registry.podman_environment()));
    let cluster = DevCluster::start(&environment, &environment.write("icefield.star", TWO), None);
    let page = || environment.run(["exec", "web/0", "--", "wget", "-qO-", "db/text"]).stdout;
    wait_for("the page of db, by its name", || page() == "first");
    environment.write("app/text", "second");
    wait_for("the new image", || page() == "second");
    cluster.until("both have it", |status| {
        all_healthy(status)
            && status["services"].as_array().unwrap().iter().all(|one| one["rollout"]["state"] != "progressing")
    });
    environment.ok(["service", "scale", "db", "0"]);
    wait_for("the new file and its signal", || environment.run(["logs", "web/0"]).stdout.contains("0 of db"));
    let directory = cluster.directory().display().to_string();
    cluster.stop();
    assert!(!fs::read_to_string("/proc/self/mounts").unwrap().contains(&directory));
}

#[test]
fn an_image_is_planned_only_for_nodes_of_its_architecture() {
    require::programs(&["/bin/busybox"]);
    let node = Node::new(50);
    let environment = &node.cluster.environment;
    TestImage::busybox().write_archive(&environment.path("image.tar"));
    let plan = |more: &str| {
        node.declare(&format!(
            "node(\"arm\", cpu = 8, memory = \"8GiB\", system = \"aarch64-linux\")\n\
             service(\"web\", run = container(archive(\"image.tar\"), [\"true\"]), {more})\n"
        ));
        environment.run(["plan"])
    };
    let spread = plan("replicas = 2");
    assert_eq!(spread.stdout.matches("place on n50").count(), 2, "{spread:#?}");
    let offline = environment.run(["plan", "--offline"]);
    assert_eq!(offline.stdout.matches("place on n50").count(), 2, "{offline:#?}");
    let refused = plan("require = {\"node\": \"arm\"}");
    assert!(refused.code == Some(1) && refused.stderr.contains("platform: aarch64-linux"), "{refused:#?}");
}

#[test]
fn a_machine_without_podman_says_what_to_install() {
    let mut environment = TestEnvironment::new();
    environment.set("PATH", "/nowhere");
    environment.write("icefield.star", &format!("{HEAD}service(\"web\", run = container(\"nginx\"))\n"));
    let refused = environment.run(["dev", "--detach"]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("web needs Podman (Debian: apt install"),
        "{refused:#?}"
    );
}
