use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::{fs, thread};

use icefield_lab::{S3Server, TestImage, require};

use crate::status::{Members, Status};
use crate::watchdog::WEBHOOK_PORT;
use crate::{Machine, Network, Shell, wait_for};

/// The path of the installed program.
pub(crate) const PROGRAM: &str = "/usr/local/bin/icefield";

/// The name of the node behind NAT.
pub(crate) const HOME: &str = "home";

/// The cluster of docs/high-availability.md with a further node behind NAT, and its operator's laptop.
pub(crate) struct Fleet {
    pub(crate) network: Rc<Network>,
    /// The target of all backups, at the laptop's address.
    pub(crate) s3: S3Server,
    pub(crate) laptop: Machine,
    /// Each is a server, a node and a git endpoint.
    pub(crate) machines: BTreeMap<String, Machine>,
    /// The node behind NAT.
    pub(crate) home: Machine,
    /// The number of machines so far, so that no name is used twice.
    created: usize,
}

impl Fleet {
    /// Installs a cluster of three servers and the node behind NAT.
    pub(crate) fn install() -> Self {
        require::programs(&["git", "/bin/busybox"]);
        let network = Network::new();
        let laptop = Machine::workstation(&network, "laptop");
        laptop.serve_registry("library/busybox:1", &TestImage::busybox());
        laptop.copy_program();
        let s3 = laptop.serve_s3();

        let home = Machine::behind_nat(&network, HOME);
        let mut fleet = Self { network, s3, laptop, machines: BTreeMap::new(), home, created: 0 };
        for role in ["--new-cluster", "--as-server", "--as-server"] {
            let name = fleet.create_machine();
            fleet.install_on(&name, role);
        }
        fleet.install_home();
        fleet.set_secret("s3-id", S3Server::ACCESS_KEY);
        fleet.set_secret("s3-key", S3Server::SECRET_KEY);
        fleet.operator().run("icefield cluster recovery-key > recovery.key");
        fleet.apply();
        fleet
    }

    /// Sets a secret of the fleet.
    pub(crate) fn set_secret(&self, name: &str, value: &str) {
        self.operator().run(&format!("printf {value} | icefield secret set {name}"));
    }

    /// Installs the node behind NAT.
    pub(crate) fn install_home(&self) {
        let address = self.home.address();
        let router = self.home.external_address();
        self.operator().run(&format!(
            "printf 'Host {address}\nHostName {router}\n' > .ssh/config
            icefield install --on ssh://root@{address} --yes"
        ));
    }

    /// Destroys all machines, and boots empty ones with the same names at other addresses.
    pub(crate) fn replace_all_machines(&mut self) {
        let names: Vec<String> = std::mem::take(&mut self.machines).into_keys().collect();
        self.home = Machine::behind_nat(&self.network, HOME);
        for name in names {
            self.machines.insert(name.clone(), self.boot(&name));
        }
    }

    /// Returns the shell on the laptop, which is logged in as an admin.
    pub(crate) fn operator(&self) -> Shell {
        self.laptop.shell()
    }

    pub(crate) fn machine(&mut self, name: &str) -> &mut Machine {
        self.machines.get_mut(name).unwrap()
    }

    pub(crate) fn addresses(&self) -> Vec<Ipv4Addr> {
        self.machines.values().map(Machine::address).collect()
    }

    /// Returns all machines that run an agent, with their names.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (&str, &Machine)> {
        self.machines.iter().map(|(name, machine)| (name.as_str(), machine)).chain([(HOME, &self.home)])
    }

    /// Boots a machine without Icefield, and returns its name.
    pub(crate) fn create_machine(&mut self) -> String {
        self.created += 1;
        let name = format!("m{}", self.created);
        self.machines.insert(name.clone(), self.boot(&name));
        name
    }

    fn boot(&self, name: &str) -> Machine {
        let machine = Machine::new(&self.network, name);
        machine.use_registry(self.laptop.address());
        machine
    }

    /// Runs `icefield install` for a machine, and waits until its server votes.
    pub(crate) fn install_on(&self, name: &str, role: &str) {
        let address = self.machines[name].address();
        self.operator().run(&format!("icefield install --on ssh://root@{address} {role} --git --yes"));
        wait_for("the server to vote", || {
            let Members { servers } = self.operator().query("cluster member list")?;
            let votes = servers.iter().any(|server| server.api == server_url(address) && server.voter);
            if votes { Ok(()) } else { Err(format!("{servers:?}")) }
        });
    }

    /// Applies a fleet's file that declares the present machines.
    pub(crate) fn apply(&self) {
        let webhook = format!("http://{}:{WEBHOOK_PORT}/", self.laptop.address());
        let bucket = self.s3.bucket_url();
        let target = format!("s3_target('{bucket}', access_key = secret('s3-id'), secret_key = secret('s3-key'))");
        let mut file = format!("cluster('acceptance', backup = backup(target = {target}))\n");
        file.push_str("namespace('shop', host_processes = True, ports = [80])\n");
        writeln!(file, "telemetry(alerts = [webhook('{webhook}')])").unwrap();
        for name in self.machines.keys() {
            writeln!(file, "node('{name}', labels = {{'site': 'rack'}})").unwrap();
        }
        writeln!(file, "node('{HOME}', labels = {{'site': 'home'}})").unwrap();
        fs::write(self.operator().host_path("/root/icefield.star"), file).unwrap();
        self.operator().run("icefield apply --yes");
    }

    /// Returns the status, once there is a leader.
    pub(crate) fn status(&self) -> Status {
        wait_for("the status", || self.operator().query("status"))
    }

    /// Waits until `check` accepts the status.
    #[track_caller]
    pub(crate) fn wait_for_status(&self, what: &str, check: impl Fn(&Status) -> Result<(), String>) {
        wait_for(what, || check(&self.operator().query("status")?));
    }

    /// Fails unless every node is ready, every server votes, and nothing needs the operator.
    pub(crate) fn check_settled(&self, status: &Status) -> Result<(), String> {
        if let Some(condition) = status.conditions.iter().find(|condition| !condition.may_remain()) {
            return Err(condition.message.clone());
        }
        let urls = self.server_urls();
        for (name, machine) in self.nodes() {
            status.check_node(name, "ready")?;
            let known = machine.shell().try_run("cat /var/lib/icefield/agent/servers.json")?;
            if let Some(url) = urls.iter().find(|url| !known.contains(*url)) {
                return Err(format!("node {name} does not know the server {url}"));
            }
        }
        self.check_servers()
    }

    fn check_servers(&self) -> Result<(), String> {
        let Members { servers } = self.operator().query("cluster member list")?;
        let urls: BTreeSet<String> = servers.iter().map(|server| server.api.clone()).collect();
        if urls == self.server_urls() && servers.iter().all(|server| server.voter && server.reachable) {
            return Ok(());
        }
        Err(format!("{servers:?}"))
    }

    fn server_urls(&self) -> BTreeSet<String> {
        self.addresses().into_iter().map(server_url).collect()
    }
}

fn server_url(address: Ipv4Addr) -> String {
    format!("https://{address}:7700")
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        let show = |title: &str, machine: &Machine, script| {
            if let Some(Ok(output) | Err(output)) = machine.try_shell().map(|shell| shell.try_run(script)) {
                eprintln!("--- {title}\n{output}");
            }
        };
        for (name, machine) in self.nodes() {
            show(name, machine, "journalctl --unit 'icefield*' --lines 30 --no-hostname");
        }
        show("cluster", &self.laptop, "icefield events -n 60; icefield status");
    }
}
