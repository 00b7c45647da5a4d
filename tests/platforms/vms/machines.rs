//! Machines that boot from one image of Debian, as in `docs/machines.md`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant, UNIX_EPOCH};

use icefield_lab::Hosts;
use serde_json::Value;

use super::{debian, run};
use crate::common::{Outcome, TestEnvironment, all_healthy, example, get, replicas};

/// The packages that `docs/machines.md` names.
const PACKAGES: &str = "systemd-sysv,systemd-resolved,udev,dbus,linux-image-cloud-amd64,cloud-init,openssh-server,busybox,nftables,wireguard-tools,conntrack";
/// The timeout for operations on emulated machines that share two CPUs.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

/// The root file system of the machines.
static ROOT: LazyLock<PathBuf> = LazyLock::new(|| {
    let root = debian::installed(debian::Release::Host, PACKAGES);
    let _lock = debian::lock_cache();
    run(Command::new("sh").args(["-ec", include_str!("fast-boot.sh")]).current_dir(&root));
    root
});

/// A workstation with an isolated network. Dropping it destroys its VMs.
struct Workstation {
    environment: TestEnvironment,
    root: String,
    _hosts: Hosts,
}

impl Workstation {
    fn new() -> Self {
        // Download first: this thread's new network namespace has no outbound route.
        let root = format!("root={}", ROOT.display());
        let hosts = Hosts::new(1).unwrap();
        Hosts::enter(&hosts.namespace(1)).unwrap();
        let mut environment = TestEnvironment::new();
        let key = environment.path("key");
        let known = environment.path("home/machines/seeds/known_hosts");
        run(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key));
        // The host keys must be those of the seeds. One connection for each machine saves the emulator many handshakes.
        let key = key.display();
        let known = known.display();
        let control = environment.path("ssh-%h");
        let options = format!(
            "IdentityFile {key}\nUserKnownHostsFile {known}\nStrictHostKeyChecking yes\nBatchMode yes\nUser root\n\
             ControlMaster auto\nControlPersist 20\nControlPath {}\n",
            control.display()
        );
        let config = environment.write("ssh-config", &options);
        environment.set("ICEFIELD_SSH", format!("ssh -F {}", config.display()));
        Self { environment, root, _hosts: hosts }
    }

    /// Runs `icefield machine create` for the example.
    fn create(&self, more: &[&str]) -> String {
        let file = example("machines");
        let arguments = [
            "machine",
            "create",
            "web",
            file.to_str().unwrap(),
            "-D",
            &self.root,
            "--emulate",
            "--disk=3GiB",
            "--ssh-key",
            "key.pub",
        ];
        self.environment.ok([&arguments[..], more].concat())
    }

    fn ssh(&self, number: u8, script: &str) -> Outcome {
        let mut ssh = Command::new("ssh");
        ssh.arg("-F").arg(self.environment.path("ssh-config")).args([
            "-o",
            "ConnectTimeout=60",
            &address(number),
            script,
        ]);
        ssh.output().unwrap().into()
    }

    /// Runs a script on the machine `web-NUMBER`, expects success and returns its output.
    fn shell(&self, number: u8, script: &str) -> String {
        let outcome = self.ssh(number, &format!("set -e; {script}"));
        assert_eq!(outcome.code, Some(0), "{script}: {outcome:#?}");
        outcome.stdout.trim().to_owned()
    }

    fn console(&self, number: u8) -> String {
        self.environment.run(["machine", "console", &format!("web-{number}"), "--log"]).stdout
    }

    /// Returns the URLs of the replicas, once all three are healthy.
    fn serving(&self, condition: impl Fn(&Value) -> bool) -> Vec<String> {
        let mut status = Value::Null;
        until("all replicas are healthy", || {
            status = self.environment.json(["status", "--json"]);
            all_healthy(&status) && replicas(&status).into_iter().all(&condition)
        });
        let url = |replica: &Value| {
            let number = replica["node"].as_str().unwrap()["web-".len()..].parse().unwrap();
            format!("http://{}:{}/", address(number), replica["ports"]["http"])
        };
        let mut urls: Vec<String> = replicas(&status).into_iter().map(url).collect();
        urls.sort();
        urls
    }

    /// Writes a script that fakes another version of the binary: it runs `before`, and then the copy `/opt/icefield`.
    fn version(&self, name: &str, before: &str) {
        // Emulated servers that share CPUs cannot meet the default heartbeat timeout.
        let script = format!("#!/bin/sh\n{before}\nICEFIELD_HEARTBEAT=1s exec /opt/icefield \"$@\"\n");
        let path = self.environment.write(name, &script);
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
}

impl Drop for Workstation {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for number in 1..=3 {
                eprintln!(
                    "--- web-{number}\n{}",
                    self.console(number).lines().rev().take(60).collect::<Vec<_>>().join("\n")
                );
                eprintln!("{}", self.ssh(number, "journalctl -n 40 -u 'icefield*'").stdout);
            }
        }
        self.environment.run(["machine", "destroy", "--all", "--yes"]);
    }
}

fn address(number: u8) -> String {
    format!("10.77.0.{}", 10 + number)
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "waited in vain until {what}");
        std::thread::sleep(Duration::from_secs(1));
    }
}

#[test]
fn one_image_becomes_three_nodes_by_three_forms_of_nocloud() {
    let workstation = Workstation::new();
    let environment = &workstation.environment;
    assert!(
        workstation
            .create(&["--count=1", "--seed=volume", "--no-wait", "--", "-rtc", "base=2019-01-01"])
            .contains("is built")
    );
    assert!(
        workstation
            .create(&["--count=2", "--seed=kernel", "--no-wait", "--", "-rtc", "base=2037-01-01"])
            .contains("is unchanged")
    );
    workstation.create(&["--seed=serial"]);
    let urls = workstation.serving(|_| true);
    for (number, url) in (1..).zip(&urls) {
        until("the replica answers", || get(url).is_some_and(|text| text == format!("Hello from web-{number}\n")));
        let seen = workstation
            .shell(number, "date +%s; cat /var/lib/cloud/data/instance-id /var/lib/cloud/instance/datasource");
        let (time, cloud_init) = seen.split_once('\n').unwrap();
        assert!(time.parse::<u64>().unwrap().abs_diff(UNIX_EPOCH.elapsed().unwrap().as_secs()) < 600, "{seen}");
        assert!(cloud_init.starts_with("icefield-") && cloud_init.contains("DataSourceNoCloud"), "{seen}");
        assert!(!workstation.console(number).contains("[WARNING]"), "cloud-init complains");
    }
    assert!(workstation.shell(1, "cat /proc/cmdline").ends_with("norandmaps quiet"));
    let labels = &environment.json(["node", "list", "--json"])["nodes"][0]["labels"];
    assert_eq!([&labels["cores"], &labels["memory-mib"], &labels["disk-gib"]], ["1", "768", "3"]);

    environment.ok(["machine", "stop", "web-1"]);
    let urls = workstation.serving(|replica| replica["node"] != "web-1");

    // The machine that fetched its seed reboots without any server, and does not wait for one.
    for process in ["server", "seeds"] {
        let record: Value =
            serde_json::from_slice(&fs::read(environment.path(&format!("home/machines/{process}.process"))).unwrap())
                .unwrap();
        crate::common::kill(&record["pid"]);
    }
    let instance =
        workstation.shell(3, "cat /var/lib/cloud/data/instance-id; sync; systemctl --no-block start reboot.target");
    until("it has rebooted", || workstation.console(3).contains("this machine is web-3"));
    until("its replica answers", || get(urls.last().unwrap()).is_some_and(|text| text.contains("web-3")));
    assert_eq!(workstation.shell(3, "cat /var/lib/cloud/data/instance-id"), instance);
}

#[test]
fn machines_join_by_credentials_and_are_installed_and_upgraded_by_ssh() {
    let workstation = Workstation::new();
    let environment = &workstation.environment;
    workstation.create(&["--count=2", "--seed=smbios,fw-cfg", "--no-wait"]);
    let cable = |state| run(Command::new("ip").args(["link", "set", "icefield0-11", state]));
    cable("down");
    until("it has tried in vain", || workstation.console(1).contains("cannot join: cannot reach any server"));
    cable("up");
    workstation.create(&["--count=2"]);
    workstation.serving(|_| true);

    // From here on they are ordinary machines, and the operator has a home of its own.
    for number in 1..=2 {
        let script = "test ! -e /var/lib/cloud/instance; uname -n; systemctl kill -s INT --kill-whom=main icefield-agent
            systemctl disable -q --now icefield-agent; rm -r /var/lib/icefield /etc/systemd/system/icefield-agent.service
            mv /usr/local/bin/icefield /opt/icefield";
        assert_eq!(workstation.shell(number, script), format!("web-{number}"));
    }
    let operator = |arguments: &[&str]| -> Outcome {
        environment
            .command()
            .env("ICEFIELD_HOME", environment.path("operator"))
            .args(arguments)
            .output()
            .unwrap()
            .into()
    };
    let succeed = |arguments: &[&str]| {
        let outcome = operator(arguments);
        assert_eq!(outcome.code, Some(0), "{outcome:#?}");
        outcome.stdout
    };
    workstation.version("first", "");
    let install = |number, more: &[&str]| {
        let on = format!("ssh://root@{}", address(number));
        let address = address(number);
        succeed(
            &[&["install", "--on", &on, "--address", &address, "--program", "first", "--no-packages"], more].concat(),
        )
    };
    assert!(install(1, &["--new-cluster", "--dry-run"]).contains("ProtectSystem=strict"));
    workstation.shell(1, "test ! -e /usr/local/bin/icefield");
    install(1, &["--new-cluster", "--yes"]);
    install(2, &["--yes"]);
    assert!(install(2, &[]).contains("is already a node"));
    assert_eq!(
        workstation.shell(
            1,
            "stat -c %U /proc/$(systemctl show -P MainPID icefield-server); ls /run | grep first-start || true"
        ),
        "icefield-server"
    );
    let file = example("machines");
    succeed(&["apply", file.to_str().unwrap(), "-D", "count=2", "--yes"]);
    let processes = || {
        let status: Value = serde_json::from_str(&succeed(&["status", "--json"])).unwrap();
        replicas(&status).iter().map(|replica| (replica["node"].clone(), replica["pid"].clone())).collect::<Vec<_>>()
    };
    let before = processes();

    let upgrade = |to| operator(&["cluster", "upgrade", "--to", to, "--yes", "--healthy-for=2s", "--deadline=120s"]);
    let installed = |number| workstation.shell(number, "cat /usr/local/bin/icefield");
    workstation.version("second", "# second");
    let outcome = upgrade("second");
    assert!(outcome.code == Some(0) && outcome.stdout.contains("2 machines upgraded"), "{outcome:#?}");
    assert!(upgrade("second").stdout.contains("2 already up to date"));
    assert_eq!(processes(), before, "replicas keep running");

    workstation.version("broken", r#"[ "$1" = agent ] && [ "$(uname -n)" = web-2 ] && exit 1 # broken"#);
    let outcome = upgrade("broken");
    assert!(outcome.code == Some(3) && outcome.stdout.contains("web-2 is rolled back"), "{outcome:#?}");
    assert!((1..=2).all(|number| installed(number).contains("second")), "the only server goes back too");

    // A node also becomes a server. A server that fails to start is rolled back before the next one is upgraded.
    install(2, &["--as-server", "--yes"]);
    until("both servers vote", || {
        let answer: Value =
            serde_json::from_str(&operator(&["cluster", "member", "list", "--json"]).stdout).unwrap_or_default();
        answer["servers"][1]["voter"] == true && answer["servers"][1]["reachable"] == true
    });
    workstation.version("no-server", r#"[ "$1" = server ] && exit 1 # no-server"#);
    let outcome = upgrade("no-server");
    assert!(outcome.code == Some(3) && outcome.stdout.matches("is rolled back").count() == 1, "{outcome:#?}");
    assert!((1..=2).all(|number| !installed(number).contains("no-server")));
}
