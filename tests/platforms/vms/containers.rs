//! Containers in a VM with systemd, cgroup v2 and crun.

use icefield_lab::TestImage;

use super::cluster::Cluster;
use super::debian::Release;
use super::guest::Guest;
use super::image::{Image, PACKAGES};
use crate::common::get;

const FILE: &str = r#"
cluster("shop", lease = "60s")
node("one", cpu = 2, memory = "256MiB")
def program(name, script, **more):
    service(name, run = container(archive("image.tar"), ["sh", "-c", script], init = True), cpu = "500m", memory = "32MiB",
        update = rolling(healthy_for = "1s", deadline = "10m"), **more)
program("web", "cd $$VOLUME_DATA; echo started >> index.html; sync; exec busybox httpd -f -p $$PORT_HTTP",
    ports = {"http": 8080}, public = ["http"], volumes = {"data": volume()},
    health = http("/", port = "http", grace = "3m", timeout = "20s"))
program("hog", "exec busybox awk 'BEGIN { for (text = 1; ; ) text = text text }'",
    restart = restart(backoff = "1h", max_backoff = "1h"))
"#;

/// Runs two containers with an agent of this user of the guest.
fn run_as(user: &str) {
    let directory = tempfile::tempdir().unwrap();
    let image = Image::create(directory.path());
    let mut cluster = Cluster::start();
    let mut guest = Guest::start(&mut cluster.hosts, &image, "one");
    guest.shell("useradd --create-home alice");
    cluster.join_as(&guest, "one", user);
    TestImage::busybox().write_archive(&cluster.environment.path("image.tar"));
    cluster.environment.write("icefield.star", FILE);
    cluster.environment.ok(["apply", "--yes", "--no-wait"]);

    guest.until("the container is healthy", |_| cluster.replica("web")["state"] == "healthy");
    let page = |guest: &Guest| get(&format!("http://{}:8080/", guest.address()));
    assert_eq!(page(&guest).as_deref(), Some("started\n"));
    let message = || cluster.replica("hog")["message"].to_string();
    guest.until("the other one is out of memory", |_| message().contains("out of memory (limit 32MiB)"));
    let limit = cluster.environment.ok(["exec", "web/0", "--", "cat", "/sys/fs/cgroup/memory.max"]);
    assert_eq!(limit, format!("{}\n", 32 << 20));

    // The system instance of systemd does not let other users create sibling cgroups of a service, which a restart needs.
    if user == "root" {
        let before = cluster.replica("web")["pid"].clone();
        guest.shell("systemctl restart icefield-agent");
        guest.until("the next agent answers", |_| {
            cluster.environment.run(["exec", "web/0", "--", "true"]).code == Some(0)
        });
        assert_eq!(cluster.replica("web")["pid"], before);
    }

    guest.shell("sync");
    guest.cut_power();
    guest.power_on(&cluster.hosts);
    guest.until("the container runs again", |guest| page(guest).as_deref() == Some("started\nstarted\n"));

    cluster.environment.write("icefield.star", FILE.split_once("def ").unwrap().0);
    cluster.environment.ok(["apply", "--yes", "--no-wait"]);
    let left = "ls /var/lib/icefield/agent/replicas; find /sys/fs/cgroup -name 'libpod*'
        nft list ruleset | grep 8080 || true; ls /sys/class/net | grep ice-r || true
        grep -ls '^conmon$' /proc/*/comm || true";
    guest.until("nothing is left", |guest| guest.shell(left).is_empty());
}

#[test]
fn containers_talk_through_the_kernels_wireguard() {
    let directory = tempfile::tempdir().unwrap();
    let image = Image::create(directory.path());
    let mut cluster = Cluster::start();
    let [one, two] = ["one", "two"].map(|name| {
        let guest = Guest::start(&mut cluster.hosts, &image, name);
        cluster.join(&guest, name);
        guest
    });
    let services = r#"node("two", cpu = 2, memory = "256MiB")
program("web", "echo served > /tmp/index.html; exec httpd -f -h /tmp", require = {"node": "two"})
program("client", "until wget -qO- http://web; do sleep 1; done; exec sleep 9999", require = {"node": "one"})"#;
    TestImage::busybox().write_archive(&cluster.environment.path("image.tar"));
    let (head, _) = FILE.split_once("program(\"web").unwrap();
    cluster.environment.write("icefield.star", &format!("{head}{services}"));
    // Until this file extends the lease, an emulated machine may be too slow to keep it.
    cluster.environment.ok(["apply", "--yes", "--no-wait", "--allow-unplaced"]);
    one.until("the client has its page", |_| cluster.environment.run(["logs", "client"]).stdout.contains("served"));
    assert!(two.shell("cat /sys/class/net/ice-wg/uevent").contains("DEVTYPE=wireguard"));
}

#[test]
fn containers_of_root_have_limits_and_come_back_after_a_power_cut() {
    run_as("root");
}

#[test]
fn containers_of_a_user_have_limits_and_come_back_after_a_power_cut() {
    run_as("alice");
}

const GREEDY: &str = r#"
cluster("shop", lease = "60s")
node("one", cpu = 2, memory = "256MiB")
def program(name, script, cpu = "100m", **more):
    service(name, run = container(archive("image.tar"), ["sh", "-c", script]), cpu = cpu, memory = "32MiB",
        update = rolling(healthy_for = "1s", deadline = "10m"), restart = restart(backoff = "1h", max_backoff = "1h"), **more)
program("hog", "exec busybox awk 'BEGIN { for (text = 1; ; ) text = text text }'")
program("forks", "sh -c 'while :; do sleep 9999 & done'; exec sleep 9999", memory_limit = "unlimited")
for name, cpu in [("light", "100m"), ("heavy", "900m")]:
    program(name, "until [ -e /go ]; do sleep 1; done; echo spinning; while :; do :; done", cpu = cpu)
"#;

#[test]
fn memory_processes_and_cpu_are_limited_on_debian_13() {
    let directory = tempfile::tempdir().unwrap();
    let image = Image::of(Release::Trixie, directory.path(), PACKAGES);
    let mut cluster = Cluster::start();
    let guest = Guest::start(&mut cluster.hosts, &image, "one");
    assert_eq!(guest.shell("grep ^cgroup /proc/mounts | cut -d ' ' -f 3"), "cgroup2\n");
    assert!(guest.shell("podman --version; ! command -v runc").starts_with("podman version 5."));
    cluster.join(&guest, "one");
    TestImage::busybox().write_archive(&cluster.environment.path("image.tar"));
    cluster.environment.write("icefield.star", GREEDY);
    // Until this file extends the lease, an emulated machine may be too slow to keep it.
    cluster.environment.ok(["apply", "--yes", "--no-wait", "--allow-unplaced"]);
    let log = |service: &str| cluster.environment.run(["logs", service]).stdout;
    // Returns the last number in the first line of a file of a replica's cgroup.
    let read = |service: &str, file: &str| -> u64 {
        let line = guest.shell(&format!("head -n 1 /sys/fs/cgroup/*/icefield/one-*/{service}-0/{file}"));
        line.split_whitespace().last().unwrap().parse().unwrap()
    };

    let message = || cluster.replica("hog")["message"].to_string();
    guest.until("a container is out of memory", |_| message().contains("out of memory (limit 32MiB)"));

    guest.until("a fork fails", |_| log("forks").contains("can't fork"));
    assert_eq!(read("forks", "pids.peak"), read("forks", "pids.max"));

    for service in ["light", "heavy"] {
        guest.until("it runs", |_| cluster.replica(service)["state"] == "healthy");
        cluster.environment.ok(["exec", &format!("{service}/0"), "--", "sh", "-c", ": > /go"]);
        guest.until("it spins", |_| log(service).contains("spinning"));
    }
    // The guest has one CPU. The two share it by their reservations, 1 to 9, however fast it is.
    let light_before = read("light", "cpu.stat");
    let heavy_before = read("heavy", "cpu.stat");
    guest.until("they have competed", |_| read("light", "cpu.stat") - light_before > 1_000_000);
    let light = read("light", "cpu.stat") - light_before;
    let heavy = read("heavy", "cpu.stat") - heavy_before;
    assert!(heavy > 4 * light, "{heavy} µs against {light} µs");
}
