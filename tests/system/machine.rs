//! A node in its intended form: systemd is its first process, and runs the agent as a service.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use icefield_lab::{Hosts, require};
use serde_json::{Value, json};

use crate::common::conformance::{Node, Subject, conform};
use crate::common::secure::{SecureCluster, wait_for};
use crate::common::{all_healthy, example, replicas, request, service};
use crate::control_group::{self, ControlGroup};

/// The targets that systemd needs to start. They replace those of the machine that runs the tests.
const TARGETS: [&str; 9] =
    ["basic", "default", "network-online", "paths", "shutdown", "slices", "sockets", "sysinit", "timers"];

/// Starts a machine within this one. It has its own processes, mounts, control groups and settings, but shares the
/// network.
const START: &str = r#"
exec unshare --pid --fork --kill-child --mount --propagation private --uts --ipc --cgroup sh -ec '
mount -t proc proc /proc
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs -o mode=755 tmpfs /var/lib
cp -a /etc /run/etc
mount --bind /run/etc /etc
for root in /sys/fs/cgroup /sys/fs/cgroup/*; do
  [ ! -d "$root/$GROUP" ] || mount --bind "$root/$GROUP" "$root"
done
exec env -i container=icefield-test PATH="$PATH" SYSTEMD_UNIT_PATH="/run/systemd/system:$OWN" \
  "$MANAGER" --system --unit=default.target --log-target=console --show-status=no
'
"#;

struct Machine {
    process: Child,
    /// The id of the machine's first process, as seen from outside.
    first: u32,
    _group: ControlGroup,
}

impl Machine {
    /// Starts a machine with the program `manager` as its first process. Its units are in the folder `own`, and
    /// `wanted` has the names of those to start.
    fn start(manager: &Path, own: &Path, wanted: &str) -> Self {
        for target in TARGETS {
            let wants = if target == "default" { format!("Wants={wanted}\n") } else { String::new() };
            let text = format!("[Unit]\nDescription={target}\nDefaultDependencies=no\n{wants}");
            fs::write(own.join(format!("{target}.target")), text).unwrap();
        }
        let group = ControlGroup::of(own.parent().unwrap());
        let mut command = group.command(START, &own.join("log"));
        let process = command.env("OWN", own).env("MANAGER", manager).spawn().unwrap();
        let children = format!("/proc/{0}/task/{0}/children", process.id());
        let mut machine = Self { process, first: 0, _group: group };
        wait_for("the machine's first process", || {
            machine.first = fs::read_to_string(&children).unwrap_or_default().trim().parse().unwrap_or(0);
            let running = machine.first > 0 && machine.ask(&["show", "--property=Version"]).is_ok();
            let ended = machine.process.try_wait().unwrap();
            assert!(ended.is_none(), "{}", fs::read_to_string(own.join("log")).unwrap());
            running
        });
        machine
    }

    /// Runs `systemctl` on the machine, and returns its output.
    fn ask(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.first.to_string(), "--all", "systemctl", "--no-pager"]);
        let output = command.args(arguments).output().unwrap();
        match output.status.success() {
            true => Ok(String::from_utf8(output.stdout).unwrap().trim().to_owned()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    fn property(&self, unit: &str, name: &str) -> String {
        self.ask(&["show", &format!("--property={name}"), "--value", "--", unit]).unwrap()
    }

    /// Returns the names of the replicas' units on the machine.
    fn units(&self) -> Vec<String> {
        let names = fs::read_dir(self.path("run/systemd/system"))
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with("icefield-")).collect()
    }

    /// Returns the path from outside of a file on the machine.
    fn path(&self, inside: &str) -> PathBuf {
        Path::new(&format!("/proc/{}/root", self.first)).join(inside)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A service that runs in addition to those of the example.
const PROGRAM: &str = r#"
service("web", run = nix(nix_text("web", """
    derivation {
      name = "web"; system = builtins.currentSystem; builder = "/bin/sh"; PATH = "/bin:/usr/bin";
      args = [ "-c" "mkdir -p $out/bin; printf '#!/bin/sh\nexec sleep 1000\n' > $out/bin/web; chmod +x $out/bin/web" ];
    }"""), ["web"]), cpu = auto(start = "500m", day = "10s"), memory = "64MiB", update = rolling(healthy_for = "100ms", deadline = "60s"))
telemetry(every = "1s")
"#;

/// The unit of the agent, which is like the one of the NixOS module.
const AGENT: &str = "[Unit]\nDescription=Icefield agent\n[Service]\nExecStart=/bin/sh SCRIPT\nRestart=always\nRestartSec=100ms\n\
                     KillMode=process\nDelegate=yes\nStandardOutput=append:LOG\nStandardError=inherit\n";

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

#[test]
fn a_machines_systemd_runs_services_with_users_of_their_own() {
    require::root();
    require::programs(&["nix", "unshare", "python3"]);
    let manager = control_group::manager();
    // A service with its own user also has its own /tmp, so its program must be elsewhere.
    let folder = tempfile::Builder::new().prefix("icefield-test-").tempdir_in("/var/cache").unwrap();
    let at = |name: &str| folder.path().join(name);
    let mut cluster = SecureCluster::start();
    let store = at("store").display().to_string();
    let store = format!("local?store={store}&state={0}&log={0}/log", at("state").display());
    cluster.environment.set("ICEFIELD_NIX_STORE", store);
    cluster.environment.set("NIX_CONFIG", "sandbox = false\nbuild-users-group =\nsubstituters =\n");
    let nixos = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/common/nixos.nix");
    cluster.environment.set("ICEFIELD_NIXPKGS", nixos.display().to_string());
    for module in ["guestbook.nix", "backup.nix"] {
        cluster
            .environment
            .write(&format!("shop/{module}"), &fs::read_to_string(example("nixos").join(module)).unwrap());
    }
    let declared = fs::read_to_string(example("nixos/icefield.star")).unwrap().replace("node-a", "n1");
    let file = cluster.environment.write("shop/icefield.star", &(declared + PROGRAM));
    cluster.environment.ok(["apply", file.to_str().unwrap(), "--yes", "--no-wait"]);

    let token = cluster.token(&["join-token", "create", "--node", "n1"]);
    let command = cluster.environment.command();
    let variables = command.get_envs().filter_map(|(name, value)| Some((name.to_str()?, value?.to_str()?)));
    let exports: String = variables.map(|(name, value)| format!("export {name}={}\n", quoted(value))).collect();
    let arguments = cluster.agent_arguments("n1", &["s1"], &joining_for_modules(&token));
    let words: Vec<String> = arguments.iter().map(|word| quoted(word.to_str().unwrap())).collect();
    let program = quoted(command.get_program().to_str().unwrap());
    let script = cluster.environment.write("agent.sh", &format!("{exports}exec {program} {}\n", words.join(" ")));
    fs::create_dir(at("units")).unwrap();
    let log = cluster.environment.path("agent.log");
    let agent = AGENT.replace("SCRIPT", script.to_str().unwrap()).replace("LOG", log.to_str().unwrap());
    fs::write(at("units/agent.service"), agent).unwrap();
    let machine = Machine::start(&manager, &at("units"), "agent.service");
    let reported = || fs::read_to_string(&log).unwrap_or_default();
    let healthy = |status: &Value| all_healthy(status) && replicas(status).len() == 3;
    wait_for(&format!("the agent to come up: {}", reported()), || machine.property("agent.service", "MainPID") != "0");
    let status = cluster.until("all is healthy", &["status", "--json"], healthy);

    // The dynamic user exists as long as its services run, and owns their files.
    let unit =
        |end: &str| machine.units().into_iter().find(|name| name.ends_with(end)).unwrap_or_else(|| panic!("{end}"));
    let guestbook = unit("-guestbook.service");
    let pid = machine.property(&guestbook, "MainPID");
    assert_eq!(machine.property(&guestbook, "DynamicUser"), "yes");
    let user = fs::metadata(machine.path(&format!("proc/{pid}/status"))).unwrap().uid();
    assert!((61_184..=65_519).contains(&user), "{user} is not of the numbers for such users");
    let page = machine.path("var/lib/private/guestbook/index.html");
    assert_eq!((fs::metadata(&page).unwrap().uid(), &*fs::read_to_string(&page).unwrap()), (user, "Our guests\n"));
    assert_eq!(machine.property(&guestbook, "Slice"), guestbook.replace("-guestbook.service", ".slice"));

    // Timers and programs of packages are units as well.
    let of = |status: &Value, name: &str| {
        let services = status["services"].as_array().unwrap();
        services.iter().find(|service| service["name"] == name).unwrap()["replicas"][0].clone()
    };
    assert_eq!(of(&status, "backup")["pid"], Value::Null);
    let logged = |service: &str| cluster.environment.ok(["logs", service]);
    wait_for("what the timer starts", || logged("backup/0").contains("saved"));
    let web = machine.units().into_iter().find(|name| name.contains("-web-") && name.ends_with("@0.service")).unwrap();
    assert_eq!(machine.property(&web, "MainPID"), of(&status, "web")["pid"].to_string());

    // Another size reaches the unit that runs.
    wait_for("less CPU for web", || machine.property(&web, "CPUWeight").parse().is_ok_and(|weight: u32| weight < 10));

    // A killed agent is restarted, and nothing else is affected.
    let before = machine.property("agent.service", "MainPID");
    machine.ask(&["kill", "--signal=KILL", "--kill-who=main", "agent.service"]).unwrap();
    wait_for("the agent to come back", || {
        !["0", &before].contains(&machine.property("agent.service", "MainPID").as_str())
    });
    fs::remove_file(machine.path(&format!("run/systemd/system/{web}"))).unwrap();
    wait_for("it to restore the unit", || machine.units().contains(&web));
    assert_eq!((machine.property(&guestbook, "MainPID"), machine.property(&guestbook, "NRestarts")), (pid, "0".into()));
    let after = cluster.until("all is healthy again", &["status", "--json"], healthy);
    for name in ["backup", "guestbook", "web"] {
        assert_eq!(
            (&of(&after, name)["pid"], &of(&after, name)["restarts"]),
            (&of(&status, name)["pid"], &0.into()),
            "{name}"
        );
    }

    // A service that is no longer declared is removed, together with its user and its files.
    cluster.environment.write("shop/icefield.star", "cluster(\"shop\")\nnode(\"n1\", cpu = 2, memory = \"1GiB\")\n");
    cluster.environment.ok(["apply", file.to_str().unwrap(), "--yes", "--no-wait"]);
    wait_for("nothing to be left", || machine.units().is_empty());
    wait_for("its user to be gone", || {
        fs::read_dir(machine.path("run/systemd/dynamic-uid")).is_ok_and(|users| users.count() == 0)
    });
    assert!(!machine.path("etc/guestbook").exists());
}

/// A module whose only unit runs the script of a service of the conformance suite.
const MODULE: &str = r#"{
  systemd.services.main = {
    wantedBy = [ "multi-user.target" ];
    serviceConfig.ExecStart = ''/bin/sh -c 'eval "$$SCRIPT"' '';
  };
}"#;

#[test]
fn modules_conform() {
    require::root();
    require::programs(&["nix", "unshare", "/bin/busybox"]);
    let manager = control_group::manager();
    let mut node = Node::new(40);
    let environment = &mut node.cluster.environment;
    environment.use_own_store();
    environment.write("main.nix", MODULE);
    environment.write("nixos.nix", include_str!("../common/nixos.nix"));
    let units = environment.write("units/log", "");
    let machine = Machine::start(&manager, units.parent().unwrap(), "");
    node.run_on(machine.first);
    node.join(&["--systemd", "system", "--allow-user", "nobody", "--allow-user", "root"]);
    let run = r#"nixos([nix_file("main.nix")], nixpkgs = "./nixos.nix")"#;
    conform(&mut node, &Subject { run, memory: 32, reports_end: true, has_limits: true });
}

/// Two modules that run `caller.py` of the mesh's tests, of which only `web` may call `api`. The other one's name begins like its slice's.
const CALLERS: &str = r#"cluster("c")
node("n41", cpu = 4, memory = "4GiB")
for name in ["web", "web-0"]:
    service(name, run = nixos([nix_file("main.nix")], nixpkgs = "./nixos.nix"), ports = {"orders": dynamic()}, health = tcp("orders"),
        env = {"SCRIPT": 'exec /usr/bin/python3 -c "$$CALLER"', "CALLER": PROGRAM}, uses = ["api"])
service("api", run = exec(["/usr/bin/python3", "-m", "http.server", "$PORT_HTTP"]), ports = {"http": 7080}, health = tcp("http"))
mesh()
allow("web", to = "api")
"#;

#[test]
fn the_mesh_knows_modules_by_their_control_groups() {
    require::root();
    require::programs(&["nix", "unshare", "ip", "nft"]);
    let manager = control_group::manager();
    let hosts = Hosts::new(1).expect("cannot create network namespaces");
    Hosts::enter(&hosts.namespace(1)).unwrap();
    let (mut cluster, address) = (SecureCluster::start_at(Hosts::address(1)), Hosts::address(1).to_string());
    let environment = &mut cluster.environment;
    environment.use_own_store();
    environment.write("c/main.nix", MODULE);
    environment.write("c/nixos.nix", include_str!("../common/nixos.nix"));
    let file = environment
        .write("c/icefield.star", &CALLERS.replace("PROGRAM", &format!("{:?}", include_str!("mesh/caller.py"))));
    let machine = Machine::start(&manager, environment.write("units/log", "").parent().unwrap(), "");
    let (token, mut agent) = (cluster.token(&["join-token", "create"]), Command::new("nsenter"));
    agent.args(["--target", &machine.first.to_string(), "--all", "setpriv", "--pdeathsig", "KILL"]);
    let own = cluster.environment.command();
    agent.envs(own.get_envs().filter_map(|(name, value)| Some((name, value?))));
    agent.arg(own.get_program()).args(["agent", "--node", "n41", "--address", &address]);
    agent.args(joining_for_modules(&token)).args(["--server", &cluster.url("s1"), "--data"]).arg(cluster.data("n41"));
    cluster.start_process("n41", &mut agent, &BTreeMap::new());
    cluster.until_heard(&["n41"]);
    cluster.environment.ok(["apply", file.to_str().unwrap(), "--yes"]);

    let status_of = |caller: &str, order: Value| {
        let status = cluster.environment.json(["status", "--json"]);
        let port = &service(&status, caller)["replicas"][0]["ports"]["orders"];
        let answers = request(&format!("http://{address}:{port}/"), "POST", &order.to_string()).1;
        serde_json::from_str::<Value>(&answers).unwrap()[0][0].clone()
    };
    let mut read = Command::new("nsenter");
    read.args(["--target", &machine.first.to_string(), "--mount", "cat"])
        .arg(cluster.data("n41").join("private/mesh/proxy.json"));
    let config: Value = serde_json::from_slice(&read.output().unwrap().stdout).unwrap();
    let api = json!({"to": "", "at": [config["mesh"]["targets"]["api"]["first"], 7080]});
    wait_for("an allowed call", || status_of("web", api.clone()) == 200);
    assert_eq!(status_of("web-0", api.clone()), 403);
    assert_eq!(status_of("web-0", json!({"to": "", "at": [address, 7080]})), 0, "nor around the mesh");
    // The slice of the replica goes with its process, and the rule must still hold for the next one.
    let status = cluster.environment.json(["status", "--json"]);
    let before = &service(&status, "web")["replicas"][0]["pid"];
    let unit = machine.units().into_iter().find(|name| {
        name.ends_with("-main.service") && machine.property(name, "MainPID").parse().ok() == before.as_u64()
    });
    machine.ask(&["kill", "--signal=KILL", &unit.unwrap()]).unwrap();
    cluster.until("it runs again", &["status", "--json"], |status| {
        all_healthy(status) && service(status, "web")["replicas"][0]["pid"] != *before
    });
    assert_eq!(status_of("web", api), 200);
}

/// Returns the options of an agent that joins with `token` and can run NixOS modules.
fn joining_for_modules(token: &str) -> [&str; 4] {
    ["--join", token, "--systemd=system", "--allow-user=root"]
}
