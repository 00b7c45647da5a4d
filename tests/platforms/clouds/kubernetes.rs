//! A declared Kubernetes cluster, run by the real programs with the arguments of its NixOS modules and its seeds.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use icefield_lab::{Hosts, require};
use serde_json::Value;

use super::output;
use crate::common::secure::wait_for;
use crate::common::{TestEnvironment, example};

/// Evaluates the modules of a pool, and returns the command of each unit.
const COMMANDS: &str = r#"
{ directory, programs }:
let
  modules = map (name: /. + "${directory}/${name}") (builtins.attrNames (builtins.readDir directory));
  arguments.pkgs = { kubernetes = programs; etcd = programs; cni-plugins = ""; iproute2 = ""; iptables = ""; util-linux = ""; };
  config = (import ./lib.nix).evaluate { inherit modules arguments; };
in
builtins.mapAttrs (_: unit: unit.serviceConfig.ExecStart) config.systemd.services
"#;

/// The last host, on which the commands run.
const OPERATOR: u16 = 5;

/// A simulated machine. Dropping it kills all its processes.
struct KubernetesMachine(Child);

impl Drop for KubernetesMachine {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn boot(environment: &TestEnvironment, (hosts, host): (&Hosts, u16), programs: &Path, node: &str) -> KubernetesMachine {
    let pool = environment.path(&format!("out/kubernetes/{}", node.split('-').next().unwrap()));
    let mut nix = Command::new("nix-instantiate");
    nix.args(["--store", "dummy://", "--eval", "--strict", "--json"]).arg(environment.path("commands.nix"));
    nix.args(["--argstr", "directory"]).arg(pool).args(["--argstr", "programs"]).arg(programs);
    let commands: Value = serde_json::from_str(&output(&mut nix)).unwrap();
    for (unit, command) in commands.as_object().unwrap() {
        environment.write(&format!("{node}/units/{unit}"), command.as_str().unwrap());
    }
    output(hosts.command(host).args([
        "ip",
        "route",
        "replace",
        "default",
        "via",
        &Hosts::address(OPERATOR).to_string(),
    ]));
    // `ip netns exec` would hide the cgroups from the kubelet.
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", hosts.namespace(host).display()));
    command.args([
        "setpriv",
        "--pdeathsig",
        "KILL",
        "unshare",
        "--mount",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        "sh",
    ]);
    command.args([
        environment.path("machine.sh"),
        environment.path(node),
        environment.path(&format!("seeds/{node}/seed.json")),
    ]);
    KubernetesMachine(command.arg(env!("CARGO_BIN_EXE_icefield")).stdin(Stdio::null()).spawn().unwrap())
}

fn until_logged(environment: &TestEnvironment, node: &str, text: &str) {
    let start = Instant::now();
    while !fs::read_to_string(environment.path(&format!("{node}/join.log"))).is_ok_and(|log| log.contains(text)) {
        if start.elapsed() > Duration::from_secs(240) {
            let logs = output(
                Command::new("sh").args(["-c", "tail -n 8 */*.log | cut -c -400"]).current_dir(environment.path("")),
            );
            panic!("{node} does not say {text:?}:\n{logs}");
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn workers_register_under_the_names_of_their_seeds() {
    require::root();
    require::programs(&["containerd", "nix"]);
    let kubeadm = require::program("kubeadm");
    let programs = kubeadm.ancestors().nth(2).unwrap();
    let environment = TestEnvironment::new();
    let hosts = Hosts::new(OPERATOR).unwrap();
    environment.write("machine.sh", include_str!("machine.sh"));
    environment.write("commands.nix", COMMANDS);
    environment.write("lib.nix", include_str!("../../../crates/delivery/emit/tests/nix/lib.nix"));
    let endpoint = format!("{}:6443", Hosts::address(1));
    let file = fs::read_to_string(example("kubernetes/icefield.star")).unwrap().replace("10.0.0.2:6443", &endpoint);
    let lured =
        "pool(\"lured\", join = kubernetes(endpoint, token = secret(\"t\"), ca_hash = \"sha256:\" + \"0\" * 64))";
    environment.write("icefield.star", &format!("{file}{lured}"));
    environment.ok(["compile", "--target", "nix", "--out", "out"]);
    let seed = |pool| ["machine", "seed", pool, "--file", ".", "--out", "seeds"];
    assert!(environment.run(seed("workers")).stderr.contains("create the control plane's seed first"));
    environment.ok(seed("control"));
    environment.ok(seed("workers"));
    let read = |node: &str| fs::read_to_string(environment.path(&format!("seeds/{node}/seed.json"))).unwrap();
    let worker: Value = serde_json::from_str(&read("workers-2")).unwrap();
    assert!(read("workers-2").len() < 2_000 && worker["kubernetes"].get("control-plane").is_none());
    output(environment.command().args(seed("lured")).env("ICEFIELD_SECRET_T", worker["token"].as_str().unwrap()));

    // The worker boots before its control plane.
    let _worker = boot(&environment, (&hosts, 2), programs, "workers-2");
    let _control = boot(&environment, (&hosts, 1), programs, "control-1");
    until_logged(&environment, "control-1", "exit code 6");
    let _lured = boot(&environment, (&hosts, 3), programs, "lured-1");
    until_logged(&environment, "workers-2", "this machine is Kubernetes node workers-2");
    until_logged(&environment, "lured-1", "none of the public keys");

    // kubeadm is done when the kubelet has its certificate, which is a moment before it registers.
    wait_for("the worker to register", || nodes(&environment, &hosts).len() >= 2);
    let nodes = nodes(&environment, &hosts);
    let [control, worker] = &nodes[..] else { panic!("{nodes:?}") };
    assert_eq!([&control["metadata"]["name"], &worker["metadata"]["name"]], ["control-1", "workers-2"]);
    assert_eq!([&worker["metadata"]["labels"]["pool"], &worker["metadata"]["labels"]["disk"]], ["workers", "ssd"]);
    assert!(worker["status"]["nodeInfo"]["containerRuntimeVersion"].as_str().unwrap().starts_with("containerd://"));
    a_cloud_worker_is_added_and_removed_later(&environment, &hosts, programs, &file);
}

fn a_cloud_worker_is_added_and_removed_later(
    environment: &TestEnvironment,
    hosts: &Hosts,
    programs: &Path,
    file: &str,
) {
    let later = r#"pool("later", count = var("later", default = 1), join = kubernetes(endpoint),
        machine = terraform_machine("terraform_data", {"input": each_machine("later").user_data}))"#;
    environment.write("icefield.star", &format!("{file}{later}"));
    environment.ok(["compile", "--target", "nix", "--out", "out"]);
    // Without the first token, another one must be registered.
    fs::remove_file(environment.path("home/infrastructure/pods/kubernetes/token.json")).unwrap();
    let apply = |more: &str| {
        let mut command = hosts.command(OPERATOR);
        command.args([env!("CARGO_BIN_EXE_icefield"), "machine", "apply", "--yes", more]);
        output(command.env("ICEFIELD_HOME", environment.path("home")).current_dir(environment.path("")))
    };
    apply("--no-wait");
    let state = fs::read_to_string(environment.path("home/infrastructure/pods/terraform/main/terraform.tfstate"));
    let state: Value = serde_json::from_str(&state.unwrap()).unwrap();
    let user_data = state["resources"][0]["instances"][0]["attributes"]["input"]["value"].as_str().unwrap();
    let user_data: Value = serde_json::from_str(user_data.trim_start_matches("#cloud-config")).unwrap();
    environment.write("seeds/later-1/seed.json", user_data["write_files"][0]["content"].as_str().unwrap());
    let _later = boot(environment, (hosts, 4), programs, "later-1");
    assert!(apply("--timeout=3m").contains("joined: later-1"));
    assert!(apply("-Dlater=0").contains("draining later-1"));
    assert_eq!(nodes(environment, hosts).len(), 2);
}

fn nodes(environment: &TestEnvironment, hosts: &Hosts) -> Vec<Value> {
    let mut kubectl = hosts.command(OPERATOR);
    kubectl.args(["kubectl", "get", "nodes", "--output", "json", "--kubeconfig"]);
    let list = output(kubectl.arg(environment.path("home/infrastructure/pods/kubernetes/admin.conf")));
    serde_json::from_str::<Value>(&list).unwrap()["items"].as_array().unwrap().clone()
}
