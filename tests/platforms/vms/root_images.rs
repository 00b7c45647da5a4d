//! Images of a root file system in all formats, and in a cache. The root is too small to boot; `machines` boots a real one.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::XattrFlags;
use serde_json::Value;

use crate::common::secure::LocalCluster;
use crate::common::{Outcome, TestEnvironment};

const FILE: &str = r#"
cluster("shop")
base("std", root = "root")
pool("web", count = 5000, base = "std", cpu = 1, memory = "1GiB")
"#;

fn project() -> TestEnvironment {
    icefield_lab::require::programs(&["mke2fs", "sfdisk", "mformat", "qemu-img"]);
    let environment = TestEnvironment::new();
    environment.write("icefield.star", FILE);
    environment.write("program", "the program");
    for file in ["systemd", "system/systemd-networkd.service", "system/systemd-udevd.service"] {
        environment.write(&format!("root/lib/systemd/{file}"), "");
    }
    for file in ["boot/vmlinuz-6.9.0", "boot/vmlinuz-6.10.0", "boot/initrd.img-6.10.0"] {
        environment.write(&format!("root/{file}"), file);
    }
    for file in
        ["etc/ssh/ssh_host_rsa_key", "etc/machine-id", "etc/icefield/seed.json", "var/lib/icefield/agent/identity.pem"]
    {
        environment.write(&format!("root/{file}"), "of one machine");
    }
    environment
}

fn build(environment: &TestEnvironment, home: &str, more: &[&str]) -> Outcome {
    let mut command = environment.command();
    command.env("ICEFIELD_HOME", environment.path(home)).args([
        "machine",
        "image",
        "build",
        "web",
        "--json",
        "--program",
        "program",
    ]);
    command.args(more).output().unwrap().into()
}

/// Returns the origin of an image, and the path of its first file.
fn result(outcome: &Outcome) -> (String, PathBuf) {
    let image: Value = serde_json::from_str(&outcome.stdout).unwrap_or_else(|_| panic!("{outcome:#?}"));
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    (text(&image["origin"]), Path::new(&text(&image["directory"])).join(text(&image["files"][0])))
}

#[test]
fn every_format_contains_the_binary_and_no_machine_specific_state() {
    let environment = project();
    let convert = |format| format!("qemu-img convert -f {format} \"$0\" disk.raw");
    for (format, unpack) in [
        ("qcow2", convert("qcow2")),
        ("raw", convert("raw")),
        ("amazon", convert("vpc")),
        ("azure", convert("vpc")),
        ("vmware", convert("vmdk")),
        ("google", "tar -xf \"$0\"".into()),
        ("netboot", "zstd -qfd \"$(dirname \"$0\")/initrd\" -o disk.raw".into()),
    ] {
        let (_, file) = result(&build(&environment, "home", &["--format", format]));
        assert_eq!(fs::read_to_string(file.with_file_name("kernel")).unwrap(), "boot/vmlinuz-6.10.0");
        let script = format!(
            "{unpack}; dd if=disk.raw bs=1M count=100 status=none | tr -d '\\0' | grep -aoF -e 'the program' -e 'of one machine'"
        );
        let found =
            Command::new("sh").args(["-ec", &script]).arg(file).current_dir(environment.path("")).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&found.stdout), "the program\n", "{format}: {found:?}");
    }
}

#[test]
fn an_image_is_built_once_for_all_who_share_a_cache() {
    let mut environment = project();
    let cluster = LocalCluster::start();
    let token = cluster.token(&["auth", "token", "create", "images", "--role", "deployer"]);
    environment.set("ICEFIELD_SERVER", cluster.url("s1"));
    environment.set("ICEFIELD_TOKEN", token);
    let (origin, built) = result(&build(&environment, "anna", &["--share"]));
    assert_eq!((origin.as_str(), result(&build(&environment, "anna", &[])).0.as_str()), ("built", "unchanged"));
    let (origin, fetched) = result(&build(&environment, "ben", &["--share"]));
    assert!(origin == "fetched" && fs::read(fetched).unwrap() == fs::read(&built).unwrap());

    environment.write("root/etc/motd", "new");
    assert_eq!(result(&build(&environment, "anna", &[])).0, "built");
    assert!(!built.exists(), "the earlier image is deleted");
    // This is the capability `cap_net_raw=ep`.
    let capability = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    rustix::fs::setxattr(environment.path("root/etc/motd"), "security.capability", &capability, XattrFlags::empty())
        .unwrap();
    assert_eq!(result(&build(&environment, "anna", &[])).0, "built");
    assert_eq!(result(&build(&environment, "anna", &[])).0, "unchanged");
}

#[test]
fn symlinks_in_a_rootfs_cannot_reach_host_files() {
    let environment = project();
    let own = environment.write("own/ssh_host_rsa_key", "of this computer");
    fs::remove_dir_all(environment.path("root/etc/ssh")).unwrap();
    symlink(environment.path("own"), environment.path("root/etc/ssh")).unwrap();
    assert!(build(&environment, "home", &[]).stderr.contains("leads out of it"));
    fs::remove_file(environment.path("root/etc/ssh")).unwrap();
    symlink(&own, environment.path("root/etc/fstab")).unwrap();
    result(&build(&environment, "home", &[]));
    assert_eq!(fs::read_to_string(own).unwrap(), "of this computer");
}

#[test]
fn an_image_includes_the_time_config_of_its_base() {
    let environment = project();
    environment.write("icefield.star", &FILE.replace(r#"root = "root""#, r#"root = "root", time = ntp(["10.0.0.1"])"#));
    let refused = build(&environment, "home", &["--format", "netboot"]);
    assert!(refused.stderr.contains("has no chrony"), "{refused:#?}");
    environment.write("root/usr/sbin/chronyd", "");
    let (_, file) = result(&build(&environment, "home", &["--format", "netboot"]));
    let mut unpack = Command::new("sh");
    unpack.args(["-ec", "zstd -dcf < \"$0\" | cpio -i --quiet; cat etc/chrony/* etc/systemd/system/*.wants/*chrony*"]);
    fs::create_dir(environment.path("unpacked")).unwrap();
    let files =
        crate::common::output(unpack.arg(file.with_file_name("initrd")).current_dir(environment.path("unpacked")));
    assert!(files.contains("server 10.0.0.1 iburst") && files.contains("ExecStart=chronyd"), "{files}");
}
