//! Conformance tests for the drivers that need no virtual machine. `./test platforms` covers the others.

use icefield_lab::{TestImage, require};

use crate::common::BUSYBOX_PACKAGE;
use crate::common::conformance::{COMMAND, Node, Subject, conform};
use crate::common::secure::{LocalCluster, wait_for};

fn conform_with(mut node: Node, run: &str) {
    node.join(&[]);
    conform(&mut node, &Subject { run, memory: 32, reports_exit: true, has_limits: true });
}

#[test]
fn exec_conforms() {
    require::program("/bin/busybox");
    conform_with(Node::new(41), &format!("exec({COMMAND})"));
}

#[test]
fn a_package_conforms() {
    require::program("/bin/busybox");
    let node = Node::new(42);
    node.cluster.environment.write("app/text", "");
    conform_with(node, &format!("exec({COMMAND}, package = directory(\"app\"))"));
}

#[test]
fn a_container_conforms() {
    require::programs(&["podman", "/bin/busybox"]);
    let node = Node::new(43);
    TestImage::busybox().write_archive(&node.cluster.environment.path("image.tar"));
    conform_with(node, &format!("container(archive(\"image.tar\"), {COMMAND}, publish = {{}})"));
}

#[test]
fn a_closure_conforms() {
    require::programs(&["/bin/busybox", "nix"]);
    let mut node = Node::new(44);
    node.cluster.environment.use_own_store();
    node.cluster.environment.write("busybox.nix", BUSYBOX_PACKAGE);
    conform_with(node, &format!("nix(nix_file(\"busybox.nix\"), {COMMAND})"));
}

/// Starts the node `n1` with a Podman that hangs in its first check. Returns the PID of that Podman too.
fn node_with_hanging_check() -> (LocalCluster, u32) {
    const PODMAN: &str = r#"#!/bin/sh
        case "$*" in *driver.check*) [ -e "$0.hung" ] || { echo $$ > "$0.hung"; exec sleep 600; } ;; esac
        PATH=${PATH#*:} exec podman "$@""#;
    require::root();
    require::programs(&["podman", "nft"]);
    let mut cluster = LocalCluster::start();
    let token = cluster.token(&["auth", "join-token", "create"]);
    cluster.environment.write("bin/podman", PODMAN);
    let script = "chmod +x bin/podman; PATH=$PWD/bin:$PATH; unset ICEFIELD_NO_DRIVER_CHECKS";
    cluster.agent_after("n1", &["--join", &token], script);
    let read_pid = || std::fs::read_to_string(cluster.environment.path("bin/podman.hung")).ok()?.trim().parse().ok();
    wait_for("the check to hang", || read_pid().is_some());
    let pid = read_pid().unwrap();
    (cluster, pid)
}

#[test]
fn a_podman_that_hangs_ends_with_its_agent() {
    let (mut cluster, pid) = node_with_hanging_check();
    cluster.kill("n1");
    // A zombie has no program.
    wait_for("Podman to end", || std::fs::read_link(format!("/proc/{pid}/exe")).is_err());
}

mod platforms {
    use super::*;

    #[test]
    fn a_podman_that_hangs_once_passes_its_check_in_time() {
        let (cluster, _) = node_with_hanging_check();
        cluster.environment.write("icefield.star", "cluster('c')\nnode('n1')");
        cluster.environment.ok(["apply", "--yes"]);
        let status = || cluster.environment.ok(["status", "--json"]);
        wait_for("the check", || status().contains(r#""container": "passed""#));
    }

    #[test]
    fn a_closure_in_a_container_conforms_and_stores_no_image() {
        require::programs(&["podman", "/bin/busybox", "nix"]);
        let mut node = Node::new(45);
        node.cluster.environment.use_own_store();
        node.cluster.environment.write("busybox.nix", BUSYBOX_PACKAGE);
        node.join(&[]);
        let run = format!("container(nix(nix_file(\"busybox.nix\"), {COMMAND}))");
        conform(&mut node, &Subject { run: &run, memory: 32, reports_exit: true, has_limits: true });
        let layers = std::fs::read_to_string(node.data().join("containers/podman/storage/overlay-layers/layers.json"));
        assert!(!layers.unwrap_or_default().contains("id"));
    }
}
