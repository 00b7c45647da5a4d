//! The settings that images made for Docker expect: runtime options, variables, memory and health checks.

use std::fs;

use icefield_lab::{TestImage, TestRegistry, require};

use crate::common::conformance::Node;
use crate::common::secure::wait_for;

const OPTIONS: &str = r##"
def one(name, command, env = {}, memory_limit = None, **options):
    service(name, run = container(archive("image.tar"), command, **options), env = env, memory = "32MiB", memory_limit = memory_limit,
        stop_grace = "1s", restart = restart(backoff = "1h", max_backoff = "1h"))
ENV = {"cluster.mode": "single", "#1 a-b": "odd", "db.password": secret("key")}
one("tuned", ["cat"], ENV, "unlimited", stdin_open = True, hostname = "mail.example.test", extra_hosts = {"nas": "192.0.2.7"},
    shm_size = "100MiB", sysctls = {"net.ipv4.ip_local_reserved_ports": "1,3"}, cap_drop = ["ALL"], cap_add = ["CHOWN", "NET_ADMIN"])
one("terminal", ["sh", "-c", "tty; exec cat"], tty = True, user = "web")
one("hog", ["sh", "-c", "dd if=/dev/zero of=/dev/null bs=60M count=1 && echo above its request; exec tail /dev/zero"], {}, "96MiB")
service("plain", run = exec(["sleep", "1000"]), env = ENV, memory = "32MiB", memory_limit = "unlimited")
"##;

#[test]
fn runtime_options_variables_and_memory_limits_apply() {
    require::root();
    require::programs(&["podman", "/bin/busybox"]);
    let mut node = Node::new(144);
    TestImage::busybox().write_archive(&node.cluster.environment.path("image.tar"));
    node.join(&[]);
    node.run_with(&["secret", "set", "key"], "hidden");
    node.declare(OPTIONS);
    node.apply(&[]);
    let agent_score: i32 =
        fs::read_to_string(format!("/proc/{}/oom_score_adj", node.agent_pid())).unwrap().trim().parse().unwrap();
    for name in ["tuned", "plain"] {
        node.healthy(name);
        let variables = node.ok(&["exec", &format!("{name}/0"), "--", "env"]);
        for expected in ["cluster.mode=single", "#1 a-b=odd", "db.password=hidden"] {
            assert!(variables.lines().any(|line| line == expected), "{name}: {expected}: {variables}");
        }
        let score = node.shell(name, "dd if=/dev/zero of=/dev/null bs=300M count=1 && cat /proc/self/oom_score_adj");
        assert!(score.trim().parse::<i32>().unwrap() > agent_score.max(900), "{name}: {score}");
    }
    let script = "hostname; grep -w nas /etc/hosts | xargs; df /dev/shm | grep -c 102400
        cat /proc/sys/net/ipv4/ip_local_reserved_ports; grep CapEff /proc/1/status";
    assert_eq!(node.shell("tuned", script), "mail.example.test\n192.0.2.7 nas\n1\n1,3\nCapEff:\t0000000000001001\n");

    node.healthy("terminal");
    wait_for("the terminal's output", || node.ok(&["logs", "terminal/0"]) == "/dev/pts/0\n");
    node.shell("terminal", "ping -c 1 127.0.0.1");

    node.says("hog", "out of memory (limit 96MiB)");
    assert!(node.ok(&["logs", "hog/0"]).contains("above its request"));
    node.declare("");
    node.apply(&[]);
    node.wait_for_cleanup();
}

const DOCKERFILE: &str = r#"
FROM docker.io/library/busybox AS rare
ENV MARKER=/ready
HEALTHCHECK --interval=1h CMD test -e $MARKER
CMD ["sleep", "1000"]
FROM rare
HEALTHCHECK --interval=1s --retries=1 CMD ["test", "!", "-e", "/busy"]
"#;

const CHECKED: &str = r#"
service("rare", run = container(dockerfile("app", target = "rare")), stop_grace = "1s")
service("off", run = container(dockerfile("app", target = "rare"), image_healthcheck = False), stop_grace = "1s")
service("often", run = container(dockerfile("app")), stop_grace = "1s")
"#;

#[test]
fn the_healthcheck_of_a_dockerfile_decides_readiness_and_never_restarts() {
    require::root();
    require::programs(&["podman", "/bin/busybox"]);
    let registry = TestRegistry::start();
    registry.push("library/busybox", "latest", &TestImage::busybox());
    let mut node = Node::new(145);
    node.join(&[]);
    registry.podman_environment().into_iter().for_each(|(name, value)| node.cluster.environment.set(&name, value));
    node.cluster.environment.write("app/Dockerfile", DOCKERFILE);
    node.declare(CHECKED);
    node.apply(&[]);
    assert_eq!(node.says("rare", "/bin/sh")["state"], "running");
    node.shell("rare", "touch /ready");
    node.healthy("rare");
    node.healthy("off");

    let pid = node.healthy("often")["pid"].clone();
    node.shell("often", "touch /busy");
    node.until("often", "unhealthy", |replica| replica["state"] == "unhealthy");
    node.shell("often", "rm /busy");
    assert_eq!(node.healthy("often")["pid"], pid);
    node.declare("");
    node.apply(&[]);
    node.wait_for_cleanup();
}
