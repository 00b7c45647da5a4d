//! The first half of the conformance suite: the environment and connectivity of workloads, with a real kubelet.

use std::process::Command;
use std::time::Duration;

use icefield_lab::{Hosts, TestImage, require};
use serde_json::json;

use super::{KubernetesLab, is_ready, text};
use crate::common::secure::wait_for;
use crate::common::{BUSYBOX_PACKAGE, output};
use crate::platforms::conformance::{SYSTEMS, ask, check_table, declare, on_icefield};

#[test]
fn workloads_behave_the_same_on_both_platforms() {
    require::root();
    require::programs(&["containerd", "kubelet", "iptables", "nix"]);
    let coredns = require::program("coredns");
    let own = on_icefield(&SYSTEMS);
    // All that this thread starts from now on shares a network of its own, which Kubernetes may change as it likes.
    let hosts = Hosts::new(1).unwrap();
    Hosts::enter(&hosts.namespace(1)).unwrap();
    let _groups = LeakedCgroups(cgroups());
    let mut lab = KubernetesLab::start(&[]);
    TestImage::busybox()
        .set("Cmd", json!(["sleep", "1000000"]))
        .set("Env", json!(["PATH=/bin"]))
        .write_archive(&lab.plane.path("busybox.tar"));
    std::fs::write(lab.plane.path("kubelet.sh"), include_str!("kubelet.sh")).unwrap();
    let plugins = coredns.ancestors().nth(2).unwrap().join("lib/cni");
    lab.plane.run(&format!(
        "unshare --mount --pid --fork --kill-child --mount-proc sh kubelet.sh {} {}",
        Hosts::address(1),
        plugins.display()
    ));
    let _logs = LogsOnFailure(lab.plane.path(""));
    wait_for("the node", || lab.api.list("/api/v1/nodes").iter().any(is_ready));

    declare(&lab.environment, &SYSTEMS);
    lab.environment.set("ICEFIELD_SECRET_KEY", "hunter2");
    lab.expect(0, "apply --yes --base-image example.com/busybox:1");
    let address = |namespace: &str, name: &str| {
        let spec = &lab.api.get(&format!("/api/v1/namespaces/{namespace}/services/{name}"))["spec"];
        format!("{}:{}", text(&spec["clusterIP"]), spec["ports"][0]["port"]).parse().unwrap()
    };
    let other = SYSTEMS.map(|(description, name, ..)| (description, ask(name, address("conformance", name))));
    check_table("kubernetes/workloads", "Kubernetes", &own, &other.into());

    // A closure runs from the node's store, in an image that has nothing.
    let closure = format!(
        r#"cluster("closure")
service("hello", run = nix(nix_text("busybox", {BUSYBOX_PACKAGE:?}), ["nc", "-ll", "-p", "$PORT_MAIN", "-e", "readlink", "/proc/self/exe"]),
    ports = {{"main": dynamic()}})"#
    );
    lab.environment.write("closure/icefield.star", &closure);
    lab.environment.set("NIX_CONFIG", "sandbox = false\nbuild-users-group =\nsubstitute = false\n");
    lab.expect(0, "apply closure --yes");
    let spec = &lab.api.get("/api/v1/namespaces/closure/services/hello")["spec"];
    let answer = ask("hello", format!("{}:{}", text(&spec["clusterIP"]), spec["ports"][0]["port"]).parse().unwrap());
    assert!(answer.starts_with("`/nix/store/"), "{answer}");
}

/// Prints the tail of each log in a directory if the test fails.
struct LogsOnFailure(std::path::PathBuf);

impl Drop for LogsOnFailure {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let script = "tail -n 12 unshare.log node/*.log | cut -c -400";
            eprintln!("{}", output(Command::new("sh").args(["-c", script]).current_dir(&self.0)));
        }
    }
}

/// Returns the cgroups that runc created for containerd, which are named by container ID.
fn cgroups() -> Vec<std::path::PathBuf> {
    let entries = |directory: &std::path::Path| {
        std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
    };
    let all = entries("/sys/fs/cgroup".as_ref()).flat_map(|top| entries(&top).chain([top.clone()]).collect::<Vec<_>>());
    all.filter(|path| path.file_name().is_some_and(|name| name.len() == 64)).collect()
}

/// On drop, removes new empty cgroups, which killing a node leaks.
struct LeakedCgroups(Vec<std::path::PathBuf>);

impl Drop for LeakedCgroups {
    fn drop(&mut self) {
        for _ in 0..50 {
            let mut left = cgroups();
            left.retain(|group| !self.0.contains(group) && std::fs::remove_dir(group).is_err());
            if left.is_empty() {
                return;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
