//! Replicas in virtual machines of their own. QEMU emulates them, also as a stand-in for Firecracker. See [`super::kvm`] for the real one.

use std::fs;
use std::path::Path;
use std::process::Command;

use icefield_lab::{Hosts, TestImage, TestKernel, TestRegistry, write_busybox_root, write_script};
use serde_json::Value;

use crate::common::capture::{check_consistency, deploy};
use crate::common::conformance::{COMMAND, Node, Subject, conform};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, all_healthy, example, get, kill, replicas};

/// The init of a guest with a system of its own. It runs the service's script, and passes the power button or Ctrl-Alt-Del on to it.
pub(super) const INIT: &str = r#"#!/bin/sh
export PATH=/bin
mount -t tmpfs tmpfs /run && mkdir -p /dev/pts /run/tools && mount -t devpts devpts /dev/pts
mount -r -t ext4 LABEL=icefield-tools /run/tools && /run/tools/guest setup || poweroff -f
/run/tools/guest serve &
trap '' INT; echo 0 > /proc/sys/kernel/ctrl-alt-del
(set -a; . /run/icefield/environment; exec sh -c "$SCRIPT") &
program=$!
(head -c 24 /dev/input/event0 > /dev/null; kill $program) &
echo icefield: ready
wait $program
sync
poweroff -f
"#;

pub(crate) fn cache() -> &'static Path {
    Path::new(env!("CARGO_TARGET_TMPDIR"))
}

/// Gives the agents of an environment Debian's cloud kernel, and puts it beside the file.
fn use_kernel(environment: &mut TestEnvironment) {
    icefield_lab::require::programs(&["qemu-system-x86_64", "mke2fs", "cpio"]);
    let TestKernel { kernel, initrd } = TestKernel::cloud(cache());
    fs::copy(&kernel, environment.path("kernel")).unwrap();
    fs::copy(&initrd, environment.path("initrd")).unwrap();
    environment.set("ICEFIELD_GUEST_KERNEL", kernel.to_str().unwrap());
    environment.set("ICEFIELD_GUEST_INITRD", initrd.to_str().unwrap());
    environment.set("ICEFIELD_NO_KVM", "1");
}

fn node(number: u8) -> Node {
    let mut node = Node::new(number);
    node.open_tun();
    use_kernel(&mut node.cluster.environment);
    TestImage::busybox().write_archive(&node.cluster.environment.path("image.tar"));
    write_busybox_root(&node.cluster.environment.path("root"), INIT);
    node
}

/// Moves the test to a host with its own network, and returns a node there that routes to its guests.
fn node_on_own_host(number: u8) -> (Node, Hosts) {
    // The download needs the machine's network.
    TestKernel::cloud(cache());
    let hosts = Hosts::new(1).unwrap();
    Hosts::enter(&hosts.namespace(1)).unwrap();
    let mut node = node(number);
    node.set_address(Hosts::address(1).to_string());
    (node, hosts)
}

#[test]
fn the_disks_of_a_vm_are_captured_at_one_instant() {
    let (mut node, _hosts) = node_on_own_host(212);
    node.join(&[]);
    deploy(&node, r#"counter(container(archive("image.tar"), SCRIPT, isolation = "vm"), writes(then = "sync"))"#);
    check_consistency(&node);
}

#[test]
fn an_image_in_qemu_conforms() {
    let (mut node, _hosts) = node_on_own_host(51);
    node.join(&[]);
    let run = format!("container(archive(\"image.tar\"), {COMMAND}, isolation = \"vm\")");
    conform(&mut node, &Subject { run: &run, memory: 160, reports_exit: true, has_limits: true });
}

#[test]
fn a_kernel_with_a_root_in_qemu_conforms() {
    let mut node = node(52);
    node.join(&[]);
    let run = "microvm(kernel = \"kernel\", initrd = \"initrd\", root = directory(\"root\"))";
    conform(&mut node, &Subject { run, memory: 160, reports_exit: false, has_limits: false });
}

/// Returns a node that has the stand-in for Firecracker.
fn node_with_stand_in(number: u8) -> Node {
    let mut node = node(number);
    add_stand_in(&mut node);
    node.join(&[]);
    node
}

fn add_stand_in(node: &mut Node) {
    let environment = &mut node.cluster.environment;
    // The users of services may not be able to reach the target directory.
    let stand_in = environment.write("bin/firecracker", "");
    let built = Path::new(env!("CARGO_BIN_EXE_icefield")).with_file_name("examples/firecracker");
    super::run(Command::new("install").arg(built).arg(&stand_in));
    environment.set("PATH", format!("{}:{}", stand_in.parent().unwrap().display(), std::env::var("PATH").unwrap()));
}

/// Waits until the node has tried its drivers, and returns the results by driver.
pub(super) fn driver_checks(node: &Node) -> Value {
    let read = || {
        let list: Value = serde_json::from_str(&node.ok(&["node", "list", "--json"])).unwrap();
        let own = list["nodes"].as_array().unwrap().iter().find(|known| known["name"] == node.name.as_str());
        own.unwrap()["info"]["driver_checks"].clone()
    };
    wait_for("the driver checks", || read().as_object().is_some_and(|all| all.values().all(|one| one != "pending")));
    read()
}

#[test]
fn a_vmm_that_cannot_run_a_guest_fails_its_check() {
    let mut node = node(61);
    add_stand_in(&mut node);
    let environment = &mut node.cluster.environment;
    environment.set("ICEFIELD_NO_DRIVER_CHECKS", "false");
    // The stand-in runs QEMU too, with another kind of machine.
    let qemu = r#"#!/bin/sh
        case "$*" in *microvm*) echo unsupported machine type >&2; exit 1 ;; esac
        exec /usr/bin/qemu-system-x86_64 "$@""#;
    write_script(&environment.path("bin/qemu-system-x86_64"), qemu);
    node.join(&[]);
    let checks = driver_checks(&node);
    assert_eq!(checks["microvm-firecracker"], "passed", "{checks}");
    assert_eq!(checks["microvm-qemu"]["failed"], "the virtual machine has failed: unsupported machine type");
    fs::remove_file(node.cluster.environment.path("bin/qemu-system-x86_64")).unwrap();
    wait_for("the retry", || driver_checks(&node)["microvm-qemu"] == "passed");
}

#[test]
fn a_kernel_with_a_root_in_firecracker_conforms() {
    let run = "microvm(kernel = \"kernel\", initrd = \"initrd\", root = directory(\"root\"), vmm = \"firecracker\")";
    conform(&mut node_with_stand_in(53), &Subject { run, memory: 160, reports_exit: false, has_limits: false });
}

/// The configuration of BusyBox's own init, which handles one signal a second.
const INITTAB: &str = "::sysinit:/etc/rc\n::ctrlaltdel:/bin/reboot\n::shutdown:/bin/echo clean shutdown\n";
const RC: &str = r#"#!/bin/sh
mount -t tmpfs tmpfs /run && mkdir /run/tools && mount -r -t ext4 LABEL=icefield-tools /run/tools
/run/tools/guest setup
/run/tools/guest serve &
echo icefield: ready
. /run/icefield/environment
eval "$SCRIPT"
"#;

/// Declares a `service` or a `job` named "vm", whose guest has BusyBox's init and runs `script` when it is ready.
pub(super) fn apply_busybox_guest(node: &Node, kind: &str, vmm: &str, script: &str) {
    let environment = &node.cluster.environment;
    write_busybox_root(&environment.path("system"), "#!/bin/sh\nexec /bin/init\n");
    environment.write("system/etc/inittab", INITTAB);
    write_script(&environment.path("system/etc/rc"), RC);
    let run = format!("microvm(kernel = \"kernel\", initrd = \"initrd\", root = directory(\"system\"), vmm = {vmm:?})");
    node.declare(&format!(
        "{kind}(\"vm\", run = {run}, env = {{\"SCRIPT\": {script:?}}}, memory = \"160MiB\", stop_grace = \"2m\")\n"
    ));
    node.apply(&[]);
}

/// Checks that a job succeeds when its guest ends with `command`, and not when a program only prints the kernel's last words.
pub(super) fn check_job_ends_with(node: &Node, vmm: &str, command: &str) {
    let script = format!("echo '[    1.000000] reboot: System halted'; sleep 10; echo still here; sleep 1; {command}");
    apply_busybox_guest(node, "job", vmm, &script);
    let log = || node.cluster.environment.run(["logs", "vm"]).stdout;
    node.wait_for("the job has succeeded", "vm", |status| status["jobs"][0]["succeeded"] == true);
    assert!(log().contains("still here") && log().trim_end().ends_with("System halted"), "{}", log());
}

/// Checks that the running guest of [`apply_busybox_guest`] gets to its shutdown actions.
pub(super) fn check_clean_shutdown(node: &Node) {
    let first = node.healthy("vm");
    node.ok(&["service", "restart", "vm/0", "--no-wait"]);
    node.until("vm", "restarted", |replica| replica["pid"].is_u64() && replica["pid"] != first["pid"]);
    let log = node.ok(&["logs", "vm/0"]);
    assert!(log.contains("clean shutdown"), "{log}");
}

#[test]
fn a_guest_that_powers_off_in_firecracker_has_exited() {
    check_job_ends_with(&node_with_stand_in(58), "firecracker", "poweroff -f");
}

#[test]
fn a_guest_that_halts_in_qemu_has_exited() {
    let mut node = node(59);
    node.join(&[]);
    check_job_ends_with(&node, "qemu", "halt -f");
}

#[test]
fn busybox_init_shuts_down_cleanly_in_firecracker() {
    let node = node_with_stand_in(60);
    apply_busybox_guest(&node, "service", "firecracker", "true");
    check_clean_shutdown(&node);
}

const FAILURES: &str = r#"
def one(name, run):
    service(name, run = run, memory = "160MiB", restart = restart(backoff = "1h", max_backoff = "1h"), update = rolling(deadline = "1h"))
one("garbage", microvm(kernel = "image.tar", initrd = "initrd"))
one("panic", microvm(kernel = "kernel", root = "image.tar"))
one("silent", microvm(kernel = "kernel", initrd = "initrd", root = directory("root"), ready = "never", boot_timeout = "1s"))
one("missing", container(archive("image.tar"), ["nope"], isolation = "vm"))
service("twin", replicas = 2, memory = "160MiB", update = rolling(deadline = "1h"), run = container(archive("image.tar"),
    ["sh", "-c", "head -c 16 /dev/urandom | md5sum; hostname; date +%s; id -u; exec sleep 1000"],
    user = "web", isolation = "vm", snapshot = True))
"#;

#[test]
fn boot_failures_are_explained_and_snapshot_clones_are_unique() {
    let mut node = node(54);
    node.join(&[]);
    node.declare(FAILURES);
    node.apply(&[]);
    node.says("garbage", "the virtual machine has failed: qemu");
    node.says("panic", "guest kernel panic: VFS: Unable to mount root");
    node.says("silent", "the guest is not ready after 1s (\"never\" on its console)");
    node.says("missing", "cannot execute nope");
    let lines = |replica: &str| {
        let log = || node.cluster.environment.run(["logs", replica]).stdout;
        wait_for("its output", || log().lines().count() >= 4);
        log().lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let first = lines("twin/0");
    let second = lines("twin/1");
    assert_ne!(first[0], second[0], "their random numbers");
    assert_eq!([&first[1], &second[1], &first[3]], ["twin-0", "twin-1", "33"]);
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    assert!(now.abs_diff(first[2].parse().unwrap()) < 300, "{first:?}");
    node.declare("");
    node.apply(&[]);
    node.wait_for_cleanup();
}

const TWINS: &str = r#"
service("twin", replicas = 2, memory = "160MiB", update = rolling(deadline = "1h"), ports = {"http": 80}, drain = "0s",
    run = container(archive("image.tar"), ["sh", "-c", "hostname > /index.html; exec httpd -f -h /"], isolation = "vm", snapshot = True))
"#;

#[test]
fn rootless_clones_have_their_own_addresses_and_names() {
    let mut node = node(56);
    // The cache of kernels may be closed to other users.
    for (variable, file) in [("ICEFIELD_GUEST_KERNEL", "kernel"), ("ICEFIELD_GUEST_INITRD", "initrd")] {
        let path = node.cluster.environment.path(file);
        node.cluster.environment.set(variable, path.to_str().unwrap());
    }
    node.run_as_nobody();
    node.join(&[]);
    node.declare(TWINS);
    node.apply(&[]);
    let first = node.healthy("twin");
    let fetch = |host: &str| node.shell("twin", &format!("timeout 20 wget -qO- {host} || true"));
    wait_for("the other guest", || fetch("twin-1") == "twin-1\n");
    assert_eq!(fetch(&format!("{}:{}", node.address(), first["ports"]["http"])), "twin-0\n");
    let address = node.shell("twin", "echo $ICEFIELD_IP");
    assert_eq!(node.shell("twin", "hostname -i"), address);
    assert!(node.shell("twin", "nslookup -type=a twin-0 127.0.0.11").contains(&address));
    node.declare("");
    node.apply(&[]);
    node.wait_for_cleanup();
}

const BRIDGED: &str = r#"
service("appliance", run = microvm(kernel = "kernel", initrd = "initrd", root = directory("root"), bridge = "br0"),
    memory = "160MiB", update = rolling(deadline = "1h"),
    env = {"SCRIPT": "ip address add 192.0.2.2/24 dev eth0; ip link set eth0 up; cp /sys/class/net/eth0/address /; exec httpd -f -h /"})
"#;

#[test]
fn a_guest_joins_an_allowed_bridge_with_a_stable_mac_address() {
    let (mut node, _hosts) = node_on_own_host(57);
    let script = "ip link add br0 type bridge; ip address add 192.0.2.1/24 dev br0; ip link set br0 up";
    super::run(Command::new("sh").args(["-ec", script]));
    node.join(&["--allow-bridge", "br0"]);
    node.declare(&BRIDGED.replace("br0", "br1"));
    let refused = node.cluster.environment.run(["apply", "--yes", "--impure"]);
    assert!(refused.code == Some(1) && refused.stdout.contains("--allow-bridge br1"), "{refused:#?}");
    node.declare(BRIDGED);
    node.apply(&[]);
    let first = node.healthy("appliance");
    wait_for("the guest agent", || node.cluster.environment.run(["exec", "appliance/0", "--", "true"]).code == Some(0));
    let mac = node.shell("appliance", "cat /sys/class/net/eth0/address");
    let is_on_bridge = || get("http://192.0.2.2:80/address").as_ref() == Some(&mac);
    wait_for("the guest", is_on_bridge);
    kill(&first["pid"]);
    node.until("appliance", "healed", |replica| replica["state"] == "healthy" && replica["pid"] != first["pid"]);
    wait_for("the same MAC address", is_on_bridge);
}

/// A stub of nixpkgs' `eval-config.nix`. Its system is a script from the store, and it only parses Icefield's module.
const EVAL_CONFIG: &str = r#"{ system, modules, ... }:
let
  make = name: script: derivation { inherit name system; builder = "/bin/sh"; args = [ "-c" "PATH=/usr/bin:/bin; ${script}" ]; };
  init = make "init" ''
    mkdir $out; cp /bin/busybox $out/sh
    printf '#!/nix/store/%s/sh\necho from the store; echo > $0 || echo icefield: ready; read line' ''${out##*/} > $out/init
    chmod +x $out/init
  '';
in
assert builtins.isFunction (builtins.elemAt modules 1);
{
  config.system.build.icefieldGuest = make "guest" ''
    mkdir $out; ln -s ${./kernel} $out/kernel; ln -s ${./initrd} $out/initrd
    init=${init}; echo root=store init=/nix/store/''${init##*/}/init > $out/cmdline
  '';
}"#;

#[test]
fn a_guest_from_nix_boots_from_the_read_only_store() {
    let mut node = Node::new(55);
    node.open_tun();
    let environment = &mut node.cluster.environment;
    environment.use_own_store();
    environment.set("ICEFIELD_NO_KVM", "1");
    let TestKernel { kernel, initrd } = TestKernel::generic(cache());
    fs::copy(kernel, environment.path("kernel")).unwrap();
    fs::copy(initrd, environment.path("initrd")).unwrap();
    environment.write("eval.nix", EVAL_CONFIG);
    node.join(&[]);
    node.declare("service(\"nixos\", run = microvm([nix_text(\"m\", \"{ }\")], nixpkgs = \"./eval.nix\", persistent = False), memory = \"256MiB\")\n");
    node.apply(&[]);
    node.healthy("nixos");
    let log = node.ok(&["logs", "nixos/0"]);
    assert!(log.contains("from the store") && log.contains("Read-only file system"), "{log}");
}

#[test]
fn the_mixed_example_serves_from_each_kind_and_heals_it() {
    let registry = TestRegistry::start();
    registry.push("library/busybox", "1.37", &TestImage::busybox());
    let mut environment = TestEnvironment::new();
    use_kernel(&mut environment);
    environment.use_own_store();
    environment.set("ICEFIELD_REGISTRY_MIRROR", format!("http://{}", registry.address()));
    let cluster = DevCluster::start(&environment, &example("mixed"), None);
    let status = cluster.status();
    let before: Vec<Value> = replicas(&status).into_iter().map(|replica| replica["pid"].clone()).collect();
    assert_eq!(before.len(), 4);
    before.iter().for_each(kill);
    let is_new = |status: &Value| replicas(status).iter().all(|replica| !before.contains(&replica["pid"]));
    let healed = cluster.until("all are back", |status| all_healthy(status) && is_new(status));
    for replica in replicas(&healed) {
        let url = format!("http://{}:{}/", healed["nodes"][0]["address"].as_str().unwrap(), replica["ports"]["http"]);
        assert!(get(&url).unwrap().contains("Hello from Icefield"), "{replica}");
    }
    // A guest finds other services by their names.
    let port = environment.ok(["exec", "container/0", "--", "sh", "-c", "printf %s $PORT_HTTP"]);
    let fetch = format!("timeout 20 wget -qO- container:{port}");
    wait_for("the container's page", || {
        environment.run(["exec", "machine/0", "--", "sh", "-c", &fetch]).stdout.contains("Hello")
    });
    cluster.stop();

    let python = environment.write("bin/python3", "");
    write_script(&python, &format!("#!/bin/sh\nPATH='{}' exec python3 \"$@\"\n", std::env::var("PATH").unwrap()));
    environment.set("PATH", python.parent().unwrap().to_str().unwrap());
    let _cluster = DevCluster::running_already(&environment);
    let said = environment.ok(["dev".as_ref(), example("mixed").as_os_str(), "--detach".as_ref()]);
    for line in [
        "closure is skipped: it needs Nix",
        "container is skipped: it needs Podman",
        "machine is skipped: it needs Podman, QEMU",
    ] {
        assert!(said.contains(line), "{said}");
    }
}
