//! Shared volumes, seeding, image volumes and binds: on a fleet's node, without root, and under `icefield dev`.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::process::Command;

use icefield_lab::{TestImage, require};
use serde_json::json;

use crate::common::conformance::Node;
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, all_healthy, assert_has, output, service};

const PRELUDE: &str = r#"
MEDIA = {"media": volume(shared = "media")}
QUICK = dict(stop_grace = "100ms", update = rolling(healthy_for = "100ms", deadline = "3m"))
def app(name, mounts, volumes = {}, **more):
    service(name, run = container(archive("image.tar"), ["sleep", "1000"], mounts = mounts, **more), volumes = volumes, **QUICK)
"#;

/// Writes an image with two `VOLUME`s, and with `/media/logo`, which belongs to the user `web`.
fn write_image(environment: &TestEnvironment) {
    require::root();
    require::programs(&["podman", "/bin/busybox"]);
    environment.write("layer/media/logo", "logo\n");
    output(
        Command::new("tar")
            .args(["-cf", "layer.tar", "--owner=33", "--group=33", "--mode=750", "-C", "layer", "media"])
            .current_dir(environment.path("")),
    );
    TestImage::busybox()
        .file("/app/node_modules/lib", "lib\n", 0o644)
        .layer(fs::read(environment.path("layer.tar")).unwrap())
        .set("Volumes", json!({"/app/node_modules": {}, "/var/lib/db": {}}))
        .write_archive(&environment.path("image.tar"));
    environment.write("app/code", "one\n");
    environment.write("app.conf", "first\n");
}

/// Runs `writer` and `reader`, updates the project, and checks what they see.
fn check_update_keeps_data(node: &Node) {
    let project = &node.cluster.environment;
    write_image(project);
    node.declare(&format!(
        r#"{PRELUDE}
app("writer", {{"/media": "media", "/app": bind("app"), "/etc/app.conf": bind("app.conf"), "/cache": scratch("cache")}}, MEDIA, user = "web")
app("reader", {{"/m": mount("media", read_only = True), "/up": bind("app/uploads", read_only = True)}}, MEDIA, image_volumes = False)
"#
    ));
    node.ok(&["apply", "--yes"]);
    assert_eq!(node.shell("reader", "stat -c '%u %a' /m /m/logo"), "33 750\n33 750\n");
    node.shell("writer", "rm /media/logo && echo own | tee /app/uploads/file /var/lib/db/table /cache/file");
    node.shell("reader", "! touch /m/x && ! touch $VOLUME_MEDIA/x && ! touch /up/x");

    project.write("app/code", "two\n");
    project.write("app.conf", "second\n");
    node.ok(&["apply", "--yes"]);
    let files = node.shell(
        "writer",
        "cat /app/code /etc/app.conf /app/node_modules/lib /var/lib/db/table; ls -A /media; ls -A /cache",
    );
    assert_eq!(files, "two\nsecond\nlib\nown\n");
    node.shell("writer", "echo photo > /media/photo");
    assert_eq!(node.shell("reader", "cat /m/photo /up/file"), "photo\nown\n");
}

#[test]
fn mounts_keep_their_data_and_lead_to_no_host_path() {
    let mut node = Node::new(151);
    node.join(&[]);
    check_update_keeps_data(&node);

    node.shell("writer", "ln -s /etc /media/link && echo own > /etc/app.conf");
    node.cluster.environment.write("app.conf", "third\n");
    node.declare(&format!(
        r#"{PRELUDE}
app("thief", {{"/loot": mount("media", subpath = "link")}}, MEDIA, image_volumes = False)
app("editor", {{"/conf": bind("app.conf")}}, image_volumes = False)
"#
    ));
    node.apply(&[]);
    for (name, error) in [("thief", "without following symlinks"), ("editor", "both the project and a container")] {
        node.until(name, error, |replica| replica["message"].to_string().contains(error));
    }
    node.declare("");
    node.ok(&["apply", "--yes"]);
    wait_for("all subpaths to be unmounted", || fs::read_dir(node.data().join("subpaths")).unwrap().next().is_none());
}

#[test]
fn mounts_keep_their_data_without_root() {
    let mut node = Node::new(152);
    node.run_as_nobody();
    node.join(&[]);
    check_update_keeps_data(&node);
}

#[test]
fn programs_of_different_users_share_a_volume_and_its_import() {
    require::root();
    let mut node = Node::new(153);
    node.join(&[]);
    node.declare(&format!(
        r#"{PRELUDE}[service(name, run = exec(["sleep", "1000"]), volumes = MEDIA, **QUICK) for name in ["a", "b"]]"#
    ));
    node.ok(&["apply", "--yes"]);
    assert_ne!(node.shell("a", "id -u"), node.shell("b", "id -u"));
    let append =
        |name: &str| node.shell(name, &format!("cd $VOLUME_MEDIA && mkdir -p d && echo {name} >> d/f && cat d/f"));
    let restarting = |command: &[&str]| {
        let pids = ["a", "b"].map(|name| (name, node.until(name, "a status", |_| true)["pid"].clone()));
        node.ok(command);
        for (name, pid) in pids {
            node.until(name, "a restart", |replica| replica["pid"] != pid && replica["state"] == "healthy");
        }
    };
    append("a");
    restarting(&["volume", "export", "a/0", "media.tar"]);
    assert_eq!(append("b"), "a\nb\n");
    restarting(&["volume", "import", "a/0", "media.tar", "--replace"]);
    assert_eq!(append("b"), "a\nb\n");
}

#[test]
fn dev_binds_are_live_and_a_group_moves_together() {
    let environment = TestEnvironment::new();
    write_image(&environment);
    chown(environment.path("app"), Some(1_234), None).unwrap();
    let file = environment.write(
        "icefield.star",
        &format!(
            r#"cluster("c")
[node(name, cpu = 1, memory = "1GiB") for name in ["n1", "n2"]]{PRELUDE}
app("web", {{"/media": "media", "/app": bind("app"), "/conf": bind("app.conf"), "/new": bind("missing")}}, MEDIA)
service("worker", run = exec(["sleep", "1000"]), replicas = 2, volumes = MEDIA, **QUICK)
"#
        ),
    );
    let cluster = DevCluster::start(&environment, &file, None);
    let shell = |replica: &str, script: &str| environment.ok(["exec", replica, "--", "sh", "-c", script]);
    // A plan with changes exits with 2.
    environment.ok(["plan", "icefield.star"]);
    environment.write("app/code", "two\n");
    assert_eq!(shell("web/0", "cat /app/code /app/node_modules/lib"), "two\nlib\n");
    shell("web/0", "echo own | tee /conf /new/file /media/photo /var/lib/db/table");
    for path in ["app.conf", "missing/file"] {
        assert_eq!(fs::read_to_string(environment.path(path)).unwrap(), "own\n");
    }
    assert_eq!(fs::metadata(environment.path("app")).unwrap().uid(), 1_234);

    let target = if service(&cluster.status(), "web")["replicas"][0]["node"] == "n1" { "n2" } else { "n1" };
    assert_has(&environment.ok(["volume", "move", "shared:media", target, "--yes"]), &["web, worker will be stopped"]);
    cluster.until("the group has moved", |status| {
        all_healthy(status) && service(status, "worker")["replicas"][1]["node"] == target
    });
    assert_eq!(shell("worker/1", "cat $VOLUME_MEDIA/photo"), "own\n");
    assert_eq!(shell("web/0", "cat /var/lib/db/table"), "own\n");
    cluster.stop();
}
