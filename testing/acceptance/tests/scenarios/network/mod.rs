//! The cluster network of docs/network.md, with real containers on installed machines.

mod faults;
mod isolation;
mod tenants;
mod traffic;

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::fs;
use std::net::Ipv4Addr;
use std::rc::Rc;

use icefield_acceptance::{Machine, Network, Shell, wait_for};
use icefield_lab::{TestImage, require};

/// `box` declares a container that runs `serve.sh`, and `plain` a program whose declared port responds with its name.
const PRELUDE: &str = r#"
cluster("c", lease = "30s")
namespace("bank")
def place(name, on, run, **more):
    service(name, run = run, cpu = "10m", require = {"node": on} if on else {},
        update = rolling(healthy_for = "100ms", deadline = "4m"), **more)
def box(name, on, publish = {}, **more):
    place(name, on, container(archive("image.tar"), ["sh", "/serve.sh", name], init = True, publish = publish), **more)
def plain(name, on, port, **more):
    run = exec(["socat", "-t", "60", "TCP6-LISTEN:%d,fork,reuseaddr" % port, "SYSTEM:echo " + name])
    place(name, on, run, ports = {"main": port}, **more)
"#;

/// The output of a probe that gets no response. A probe that cannot run at all fails instead.
const UNREACHABLE: &str = "unreachable\n";

/// Returns a probe that prints what a TCP port sends.
fn tcp(host: impl Display, port: u16) -> String {
    format!("socat -u -T 20 TCP:{host}:{port},connect-timeout=2 - | grep . || echo unreachable")
}

/// Returns a probe that prints the response to a datagram.
fn udp(host: impl Display, port: u16) -> String {
    format!("echo hello | socat -t 2 - UDP4:{host}:{port} | grep . || echo unreachable")
}

/// Returns a probe that sends `classified` to a container, and prints what comes back.
fn echo(host: impl Display) -> String {
    format!("echo classified | socat -t 20 - TCP4:{host}:9001,connect-timeout=2 || echo unreachable")
}

/// Returns a probe that prints 4000000 if so many bytes come back from a container.
fn transfer(host: &str) -> String {
    format!("head -c 4000000 /dev/zero | socat -t 20 -T 20 - TCP4:{host}:9001,connect-timeout=2 | wc -c")
}

/// A place from which probes run: a machine, or a replica.
struct Origin {
    shell: Shell,
    /// The command that enters the replica.
    wrapper: String,
}

impl Origin {
    fn machine(shell: Shell) -> Self {
        Self { shell, wrapper: String::new() }
    }

    /// Runs a script without single quotes.
    fn try_run(&self, script: &str) -> Result<String, String> {
        self.shell.try_run(&format!("{} sh -ec '{script}'", self.wrapper))
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        wait_for(script, || self.try_run(script))
    }

    /// Waits until the output of `probe` starts with `expected`.
    #[track_caller]
    fn wait_for(&self, probe: &str, expected: &str) {
        wait_for(&format!("{expected:?} from `{} {probe}`", self.wrapper), || {
            let output = self.try_run(probe)?;
            if output.starts_with(expected) { Ok(()) } else { Err(output) }
        });
    }

    /// Runs the probes at the same time, and asserts that none gets a response.
    #[track_caller]
    fn assert_denied(&self, probes: &[String]) {
        let script = format!("({}) & wait", probes.join(") & ("));
        assert_eq!(self.run(&script), UNREACHABLE.repeat(probes.len()), "{} {script}", self.wrapper);
    }

    /// Returns the replica's own address.
    #[track_caller]
    fn address(&self) -> Ipv4Addr {
        self.run("echo $ICEFIELD_IP").trim().parse().unwrap()
    }

    /// Resolves a name in a container.
    #[track_caller]
    fn resolve(&self, name: &str) -> Ipv4Addr {
        self.run(&format!("getent ahostsv4 {name}")).split(' ').next().unwrap().parse().unwrap()
    }
}

/// Installed machines. The first, `one`, also runs the only server and the operator's commands.
struct Cluster {
    network: Rc<Network>,
    machines: BTreeMap<&'static str, Machine>,
}

impl Cluster {
    /// Installs `one` and the nodes `others`. Those whose names start with `nat` are behind NAT.
    fn install(others: &[&'static str]) -> Self {
        Self::install_after(others, "true")
    }

    /// Like [`Self::install`], on machines that have run `script`.
    fn install_after(others: &[&'static str], script: &str) -> Self {
        Self::install_with(others, script, "")
    }

    /// Like [`Self::install_after`], with further `options` of `icefield install` for `one`.
    fn install_with(others: &[&'static str], script: &str, options: &str) -> Self {
        require::programs(&["socat", "getent", "/bin/busybox"]);
        let network = Network::new();
        let one = Machine::new(&network, "one");
        let operator = one.shell();
        one.copy_program();
        let image = TestImage::busybox().program("socat").program("getent");
        image.file("serve.sh", include_str!("serve.sh"), 0o644).write_archive(&operator.host_path("/root/image.tar"));
        operator.run(script);
        operator.run(&format!("icefield install --new-cluster --yes {options}"));
        let mut cluster = Self { network, machines: [("one", one)].into() };
        for name in others {
            let create = if name.starts_with("nat") { Machine::behind_nat } else { Machine::new };
            let machine = create(&cluster.network, name);
            machine.shell().run(script);
            operator.run(&format!("icefield install --on ssh://root@{} --yes", machine.external_address()));
            cluster.machines.insert(name, machine);
        }
        cluster
    }

    fn shell(&self, node: &str) -> Shell {
        self.machines[node].shell()
    }

    /// Writes a file with all nodes and `declarations`.
    fn declare(&self, declarations: &str) {
        let mut file = format!("{PRELUDE}{declarations}\n");
        if !declarations.contains("namespace('shop'") {
            file += "namespace('shop')\n";
        }
        for name in self.machines.keys() {
            writeln!(file, "node('{name}')").unwrap();
        }
        fs::write(self.shell("one").host_path("/root/icefield.star"), file).unwrap();
    }

    #[track_caller]
    fn apply(&self, declarations: &str) {
        self.declare(declarations);
        self.shell("one").run("icefield apply --yes --timeout 4m");
    }

    /// Enters a replica by `icefield exec`.
    fn replica(&self, name: &str) -> Origin {
        Origin { shell: self.shell("one"), wrapper: format!("icefield exec {name} --") }
    }

    /// Enters a container without a server or an agent, and with the power over its network that root in a VM has.
    fn privileged(&self, node: &str, service: &str) -> Origin {
        let wrapper = format!("PATH=/bin:/usr/bin nsenter --net --mount --target $(pgrep -of '^socat -lf{service} ')");
        Origin { shell: self.shell(node), wrapper }
    }

    /// Boots a machine that is no node, and that routes the cluster's range at `node`.
    fn outsider(&self, node: &str) -> Machine {
        let outsider = Machine::workstation(&self.network, "outsider");
        outsider.shell().run(&format!("ip route add 10.64.0.0/12 via {}", self.machines[node].address()));
        outsider
    }

    /// Returns true if what `client` sends to the container `server` can be read on the cable of `one`.
    fn is_cleartext(&self, client: &Origin, server: &str) -> bool {
        let one = self.shell("one");
        one.run("systemd-run --unit capture tcpdump -Z root -i eth0 --immediate-mode -U -w /root/packets");
        // Datagrams in the clear show that the capture covers the time between them.
        let mark = |word: &str| {
            let send = format!("echo {word} | socat -u - UDP4:{}:9", self.machines["two"].address());
            wait_for("the capture", || one.try_run(&format!("{send}; grep -q {word} packets")));
        };
        mark("first-packet");
        client.wait_for(&echo(server), "classified");
        mark("last-packet");
        one.run("systemctl stop capture");
        one.try_run("grep -q classified packets").is_ok()
    }
}

impl Drop for Cluster {
    #[expect(clippy::print_stderr, reason = "a failed test shows the state of its machines")]
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let script = "set +e; journalctl --unit 'icefield*' --lines 20 --output cat; wg; ip route; icefield status";
        for (name, machine) in &self.machines {
            if let Some(Ok(output) | Err(output)) = machine.try_shell().map(|shell| shell.try_run(script)) {
                eprintln!("--- {name}\n{output}");
            }
        }
    }
}
