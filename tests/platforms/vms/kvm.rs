//! MicroVMs under the real KVM and the real Firecracker. The node is a guest whose emulated CPU has AMD-V.
//!
//! Debian has no Firecracker, so its tests are ignored unless `ICEFIELD_FIRECRACKER` names a binary and they are asked for.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use icefield_lab::{Hosts, TestImage, TestKernel, write_busybox_root};
use tempfile::TempDir;

use super::guest::Guest;
use super::image::{Image, PACKAGES};
use super::microvms::{INIT, apply_busybox_guest, cache, check_clean_shutdown, check_job_ends_with, driver_checks};
use crate::common::capture::{check_consistency, deploy};
use crate::common::conformance::{COMMAND, Node, Subject, conform};

/// A node with KVM, which has joined its cluster. Its `/boot` has Debian's compressed kernel.
struct KvmNode {
    node: Node,
    _hosts: Hosts,
    _disks: TempDir,
}

impl KvmNode {
    fn with_qemu() -> Self {
        Self::start(None)
    }

    fn with_firecracker() -> Self {
        let program =
            std::env::var_os("ICEFIELD_FIRECRACKER").expect("set ICEFIELD_FIRECRACKER to Firecracker's binary");
        Self::start(Some(program.into()))
    }

    fn start(firecracker: Option<PathBuf>) -> Self {
        let TestKernel { kernel, initrd } = TestKernel::cloud(cache());
        let disks = tempfile::tempdir().unwrap();
        let add = |file: &PathBuf, path: &str| {
            super::run(Command::new("install").arg("-D").arg(file).arg(disks.path().join("extra").join(path)));
        };
        add(&kernel, "boot/vmlinuz");
        add(&initrd, "boot/initrd.img");
        if let Some(program) = &firecracker {
            add(program, "usr/local/bin/firecracker");
        }
        let image =
            Image::with_packages(disks.path(), &format!("{PACKAGES},iproute2,e2fsprogs,qemu-system-x86,restic"));
        let mut hosts = Hosts::new(1).unwrap();
        Hosts::enter(&hosts.namespace(1)).unwrap();
        let guest = Guest::start_with_kvm(&mut hosts, &image, "n1");
        guest.shell("for file in /boot/vmlinuz /boot/initrd.img; do mv $file $file-$(uname -r); done");

        let mut node = Node::remote(Hosts::address(1), guest.address(), move |script| guest.shell(script));
        let environment = &node.cluster.environment;
        fs::copy(kernel, environment.path("kernel")).unwrap();
        fs::copy(initrd, environment.path("initrd")).unwrap();
        TestImage::busybox().write_archive(&environment.path("image.tar"));
        write_busybox_root(&environment.path("root"), INIT);
        node.join(&[]);
        let checks = driver_checks(&node);
        let driver = if firecracker.is_some() { "microvm-firecracker" } else { "microvm-qemu" };
        assert_eq!(checks[driver], "passed", "{checks}");
        Self { node, _hosts: hosts, _disks: disks }
    }
}

/// Linux 6.1 puts a kernel thread into the cgroup of each VM, which never freezes.
fn check_backup(node: &Node, vmm: &str) {
    let run = format!(r#"container(archive("image.tar"), SCRIPT, isolation = "vm", vmm = {vmm:?})"#);
    deploy(node, &format!(r#"counter({run}, writes(then = "sync"))"#));
    let groups = node.output_of("cat /proc/$(grep -l ^kvm-nx /proc/[0-9]*/comm | cut -d / -f 3)/cgroup");
    assert!(groups.contains("/db"), "the replica has no kernel thread of KVM: {groups}");
    check_consistency(node);
}

/// Checks what docs/drivers.md says about the confinement of the only VMM, whose process has this name.
fn check_confinement(node: &Node, name: &str) {
    let pid = node.output_of(&format!("grep -l '^{name}$' /proc/[0-9]*/comm | cut -d / -f 3"));
    let read = |script: &str| node.output_of(&format!("cd /proc/{} && {script}", pid.trim()));
    let field = |name: &str| read(&format!("sed -n 's/^{name}:\\s*//p' task/*/status | cut -f 1 | sort -u"));
    assert!(field("Uid").trim().parse::<u32>().unwrap() > 0);
    assert_eq!(field("CapBnd"), "0000000000000000\n");
    assert_eq!(field("NoNewPrivs"), "1\n");
    assert_eq!(field("Seccomp"), "2\n", "a debug build of Firecracker has no filter");
    assert_ne!(read("readlink ns/net"), read("readlink ../1/ns/net"));
    assert_eq!(read("cat /sys/fs/cgroup$(cut -d : -f 3 cgroup)/memory.max"), format!("{}\n", (160 + 192) << 20));
    assert!(read("ls -l fd").contains("kvm-vcpu"));
}

#[test]
fn a_running_vm_is_backed_up_in_qemu() {
    check_backup(&KvmNode::with_qemu().node, "qemu");
}

#[test]
fn qemu_is_confined() {
    let kvm = KvmNode::with_qemu();
    apply_busybox_guest(&kvm.node, "service", "qemu", "true");
    kvm.node.healthy("vm");
    check_confinement(&kvm.node, "qemu-system-x86");
}

#[test]
#[ignore = "needs Firecracker's binary in ICEFIELD_FIRECRACKER"]
fn a_running_vm_is_backed_up_in_firecracker() {
    check_backup(&KvmNode::with_firecracker().node, "firecracker");
}

#[test]
#[ignore = "needs Firecracker's binary in ICEFIELD_FIRECRACKER"]
fn firecracker_is_confined_and_shuts_down_busybox_init_cleanly() {
    let kvm = KvmNode::with_firecracker();
    apply_busybox_guest(&kvm.node, "service", "firecracker", "true");
    kvm.node.healthy("vm");
    check_confinement(&kvm.node, "firecracker");
    check_clean_shutdown(&kvm.node);
}

#[test]
#[ignore = "needs Firecracker's binary in ICEFIELD_FIRECRACKER"]
fn a_guest_that_powers_off_in_firecracker_has_exited() {
    check_job_ends_with(&KvmNode::with_firecracker().node, "firecracker", "poweroff -f");
}

#[test]
#[ignore = "needs Firecracker's binary in ICEFIELD_FIRECRACKER"]
fn a_kernel_with_a_root_in_firecracker_conforms() {
    let run = r#"microvm(kernel = "kernel", initrd = "initrd", root = directory("root"), vmm = "firecracker")"#;
    let subject = Subject { run, memory: 160, reports_exit: false, has_limits: false };
    conform(&mut KvmNode::with_firecracker().node, &subject);
}

#[test]
#[ignore = "needs Firecracker's binary in ICEFIELD_FIRECRACKER"]
fn an_image_in_firecracker_conforms_with_the_kernel_in_boot() {
    let run = format!(r#"container(archive("image.tar"), {COMMAND}, isolation = "vm", vmm = "firecracker")"#);
    let subject = Subject { run: &run, memory: 160, reports_exit: true, has_limits: true };
    conform(&mut KvmNode::with_firecracker().node, &subject);
}
