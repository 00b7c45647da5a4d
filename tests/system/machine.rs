//! A production-like node: systemd is PID 1, and runs the agent as a service.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use icefield_lab::require;

use crate::cgroup::{self, Cgroup};
use crate::common::secure::{SecureCluster, wait_for};
use crate::common::{all_healthy, replicas};

/// The targets that systemd needs to start. They replace those of the machine that runs the tests.
const TARGETS: [&str; 9] =
    ["basic", "default", "network-online", "paths", "shutdown", "slices", "sockets", "sysinit", "timers"];

/// Starts a machine within this one. It has its own processes, mounts, cgroups and settings, but shares the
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
    /// The host PID of the machine's init process.
    first: u32,
    _group: Cgroup,
}

impl Machine {
    /// Starts a machine with `manager` as PID 1. Its units are in the directory `own`, and `wanted` names those to start.
    fn start(manager: &Path, own: &Path, wanted: &str) -> Self {
        for target in TARGETS {
            let wants = if target == "default" { format!("Wants={wanted}\n") } else { String::new() };
            let text = format!("[Unit]\nDescription={target}\nDefaultDependencies=no\n{wants}");
            fs::write(own.join(format!("{target}.target")), text).unwrap();
        }
        let group = Cgroup::of(own.parent().unwrap());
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

    /// Returns the host path of a file on the machine.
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

const FILE: &str = r#"
cluster("shop")
node("n1", cpu = 2, memory = "1GiB")
service("web", run = nix(nix_text("web", """
    derivation {
      name = "web"; system = builtins.currentSystem; builder = "/bin/sh"; PATH = "/bin:/usr/bin";
      args = [ "-c" "mkdir -p $out/bin; printf '#!/bin/sh\nexec sleep 1000\n' > $out/bin/web; chmod +x $out/bin/web" ];
    }"""), ["web"]), cpu = auto(start = "500m", day = "10s"), memory = "64MiB", update = rolling(healthy_for = "100ms", deadline = "60s"))
telemetry(interval = "1s")
"#;

/// The unit of the agent, which is like the one of the NixOS module.
const AGENT: &str = "[Unit]\nDescription=Icefield agent\n[Service]\nExecStart=/bin/sh SCRIPT\nRestart=always\nRestartSec=100ms\n\
                     KillMode=process\nDelegate=yes\nStandardOutput=append:LOG\nStandardError=inherit\n";

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

#[test]
fn system_units_run_as_dedicated_users() {
    require::root();
    require::programs(&["nix", "unshare", "python3"]);
    let manager = cgroup::manager();
    // A service with its own user also has its own /tmp, so its program must be elsewhere.
    let directory = tempfile::Builder::new().prefix("icefield-test-").tempdir_in("/var/cache").unwrap();
    let at = |name: &str| directory.path().join(name);
    let mut cluster = SecureCluster::start();
    let store = at("store").display().to_string();
    let store = format!("local?store={store}&state={0}&log={0}/log", at("state").display());
    cluster.environment.set("ICEFIELD_NIX_STORE", store);
    cluster.environment.set("NIX_CONFIG", "sandbox = false\nbuild-users-group =\nsubstituters =\n");
    let file = cluster.environment.write("shop/icefield.star", FILE);
    cluster.environment.ok(["apply", file.to_str().unwrap(), "--yes", "--no-wait"]);

    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    let command = cluster.environment.command();
    let variables = command.get_envs().filter_map(|(name, value)| Some((name.to_str()?, value?.to_str()?)));
    let exports: String = variables.map(|(name, value)| format!("export {name}={}\n", quoted(value))).collect();
    let arguments = cluster.agent_arguments("n1", &["s1"], &["--join", &token, "--systemd=system"]);
    let words: Vec<String> = arguments.iter().map(|word| quoted(word.to_str().unwrap())).collect();
    let program = quoted(command.get_program().to_str().unwrap());
    let script = cluster.environment.write("agent.sh", &format!("{exports}exec {program} {}\n", words.join(" ")));
    fs::create_dir(at("units")).unwrap();
    let log = cluster.environment.path("agent.log");
    let agent = AGENT.replace("SCRIPT", script.to_str().unwrap()).replace("LOG", log.to_str().unwrap());
    fs::write(at("units/agent.service"), agent).unwrap();
    let machine = Machine::start(&manager, &at("units"), "agent.service");
    let reported = || fs::read_to_string(&log).unwrap_or_default();

    wait_for(&format!("the agent to come up: {}", reported()), || machine.property("agent.service", "MainPID") != "0");
    let status = cluster.until("all is healthy", &["status", "--json"], all_healthy);

    let web = machine.units().into_iter().find(|name| name.contains("-web-") && name.ends_with("@0.service")).unwrap();
    let pid = machine.property(&web, "MainPID");
    assert_eq!(pid, replicas(&status)[0]["pid"].to_string());
    assert_ne!(fs::metadata(machine.path(&format!("proc/{pid}/status"))).unwrap().uid(), 0);

    // A resize is applied to the running unit.
    wait_for("less CPU for web", || machine.property(&web, "CPUWeight").parse().is_ok_and(|weight: u32| weight < 10));

    // A killed agent is restarted, and nothing else is affected.
    let before = machine.property("agent.service", "MainPID");
    machine.ask(&["kill", "--signal=KILL", "--kill-who=main", "agent.service"]).unwrap();
    wait_for("the agent to come back", || {
        !["0", &before].contains(&machine.property("agent.service", "MainPID").as_str())
    });
    fs::remove_file(machine.path(&format!("run/systemd/system/{web}"))).unwrap();
    wait_for("it to restore the unit", || machine.units().contains(&web));
    assert_eq!((machine.property(&web, "MainPID"), machine.property(&web, "NRestarts")), (pid, "0".into()));
    let after = cluster.until("all is healthy again", &["status", "--json"], all_healthy);
    assert_eq!(
        (&replicas(&after)[0]["pid"], &replicas(&after)[0]["restarts"]),
        (&replicas(&status)[0]["pid"], &0.into())
    );

    // A service that is no longer declared is removed.
    cluster.environment.write("shop/icefield.star", "cluster(\"shop\")\nnode(\"n1\", cpu = 2, memory = \"1GiB\")\n");
    cluster.environment.ok(["apply", file.to_str().unwrap(), "--yes", "--no-wait"]);
    wait_for("nothing to be left", || machine.units().is_empty());
}
