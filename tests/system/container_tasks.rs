//! Sidecars and init steps.

use std::fs;

use icefield_lab::{TestImage, require};

use crate::common::conformance::Node;
use crate::common::secure::wait_for;

const HEAD: &str = r#"
def sh(script, image = "main.tar", **more):
    return container(archive(image), ["sh", "-c", script.replace("$", "$$")], **more)
IDLE = "sleep 1000 & wait"
"#;

const WEB: &str = r#"
service("web", run = sh("trap 'sleep 0.3; echo main stops >> $VOLUME_DATA/order; exit' TERM; echo main is up; " + IDLE,
        init_steps = [
            task("first", sh("ip route | grep -q default && echo first in $PWD >> $VOLUME_DATA/order"), workdir = "/missing"),
            task("second", sh("echo second >> $VOLUME_DATA/order; echo migrated")),
        ],
        sidecars = [task("side", sh("""
            trap 'echo sidecar stops >> $VOLUME_DATA/order; exit' TERM
            echo $KEY $PLAIN ${OWN-unset} $(hostname) >> /site/text; httpd -p 127.0.0.1:81 -h /site; echo serving
            until rm /dev/shm/crash 2> /dev/null; do sleep 0.2; done; exit 7""", "side.tar"),
            env = {"KEY": secret("key"), "PLAIN": "index-$ICEFIELD_INDEX"})]),
    env = {"OWN": "main"}, volumes = {"data": volume()}, stop_grace = "1m")
"#;

fn join(node: &mut Node) {
    require::root();
    require::programs(&["podman", "catatonit", "/bin/busybox"]);
    TestImage::busybox().write_archive(&node.cluster.environment.path("main.tar"));
    TestImage::busybox().file("/site/text", "side ", 0o644).write_archive(&node.cluster.environment.path("side.tar"));
    node.join(&[]);
}

fn remove_all(node: &Node) {
    node.declare("");
    node.apply(&[]);
    node.wait_for_cleanup();
    wait_for_no_containers(node);
}

fn wait_for_no_containers(node: &Node) {
    let containers = node.data().join("containers/podman/storage/overlay-containers");
    wait_for("no containers", || fs::read_dir(&containers).unwrap().flatten().all(|entry| !entry.path().is_dir()));
}

fn check_lifecycle(mut node: Node) {
    join(&mut node);
    node.run_with(&["secret", "set", "key"], "two\nlines");
    node.declare(&format!("{HEAD}{WEB}"));
    node.apply(&[]);
    let pid = node.healthy("web")["pid"].clone();
    let log = |node: &Node| node.cluster.environment.run(["logs", "web/0"]).stdout;
    wait_for("the sidecar", || log(&node).contains("[side] serving\n"));
    assert!(log(&node).contains("[second] migrated\n"), "{}", log(&node));

    node.kill_agent();
    node.start_agent();
    wait_for("the new agent", || log(&node).contains("main is up"));
    node.shell("web", "touch /dev/shm/crash");
    wait_for("its restart", || log(&node).matches("[side] serving\n").count() == 2);
    assert!(log(&node).contains("restarting sidecar side: exited with status 7"));
    let seen = node.shell("web", "wget -qO- 127.0.0.1:81/text; echo ${KEY-unset} $OWN");
    assert_eq!(seen, "side two lines index-0 unset web-0\nunset main\n");
    assert_eq!(node.healthy("web")["pid"], pid);

    let order = crate::common::volume_data(&node.data(), "web/0").unwrap().join("order");
    remove_all(&node);
    assert_eq!(fs::read_to_string(order).unwrap(), "first in /missing\nsecond\nmain stops\nsidecar stops\n");
}

#[test]
fn tasks_start_and_stop_in_order_in_a_user_namespace() {
    check_lifecycle(Node::new(141));
}

#[test]
fn tasks_start_and_stop_in_order_under_a_rootless_agent() {
    let mut node = Node::new(142);
    node.run_as_nobody();
    check_lifecycle(node);
}

const FAILING: &str = r#"
def one(name, **tasks):
    service(name, run = sh(IDLE, **tasks), stop_grace = "1s", restart = restart(backoff = "1h", max_backoff = "1h"))
one("broken", init_steps = [task("migrate", sh("echo no such table; exit 3"))])
one("stuck", init_steps = [task("wait", sh("echo waiting; " + IDLE))])
one("flapping", sidecars = [task("proxy", sh("echo bad config; exit 1"))])
service("wrapped", run = container(archive("main.tar"), ["nope"], init = True), restart = restart(backoff = "1h", max_backoff = "1h"))
one("missing", sidecars = [task("good", sh(IDLE)), task("typo", container(archive("main.tar"), ["nope"]))])
"#;

const JOBS: &str = r#"
job("report", run = sh("true", sidecars = [task("stubborn", sh(IDLE))]), stop_grace = "1s")
job("unprepared", run = sh("true", init_steps = [task("check", sh("false"))]), retries = 0)
"#;

#[test]
fn a_failing_task_is_named_and_a_job_ends_with_its_main_container() {
    let mut node = Node::new(143);
    join(&mut node);
    node.declare(&format!("{HEAD}{FAILING}"));
    node.apply(&[]);
    node.says("broken", "init step migrate failed: exited with status 3: no such table");
    node.says("flapping", "sidecar proxy keeps failing: exited with status 1: bad config");
    node.says("wrapped", "cannot run \"nope\" in the container: No such file");
    node.says("missing", "sidecar typo: cannot start the container");
    wait_for("the step", || node.cluster.environment.run(["logs", "stuck/0"]).stdout.contains("[wait] waiting"));
    node.until("stuck", "starting", |replica| replica["state"] == "starting");
    remove_all(&node);

    let typo = r#"service("typo", run = container(archive("main.tar"), ["nope"]), update = rolling(deadline = "1h"))"#;
    node.declare(typo);
    let failed = node.cluster.environment.run(["apply", "--yes", "--timeout=2m"]);
    assert!(failed.code == Some(3) && failed.stderr.contains("typo/0 cannot start on"), "{failed:#?}");
    remove_all(&node);

    node.declare(&format!("{HEAD}{JOBS}"));
    node.apply(&[]);
    for outcome in ["succeeded", "failed"] {
        wait_for(outcome, || node.ok(&["job", "list"]).contains(outcome));
    }
    wait_for_no_containers(&node);
}
