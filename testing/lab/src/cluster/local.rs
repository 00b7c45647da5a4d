use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{Outcome, TestEnvironment, wait_for};

/// Servers and agents on this machine, each in its own process. They are stopped when this value is dropped.
pub struct LocalCluster {
    /// The environment of all its processes and commands.
    pub environment: TestEnvironment,
    processes: BTreeMap<String, Child>,
    ports: BTreeMap<String, u16>,
    /// The address of all servers.
    host: Ipv4Addr,
    /// The first of the [`NODE_PORTS`] ports for replicas. The nodes of all tests have the same addresses.
    first_node_port: u32,
}

const NODE_PORTS: u32 = 100;

/// Returns the first of [`NODE_PORTS`] ports that no other cluster in this network namespace gets while this process runs.
fn claim_node_ports() -> u32 {
    // All ranges are below the kernel's ephemeral ports.
    for first in (21_000..32_000).step_by(NODE_PORTS as usize) {
        let name = unix::SocketAddr::from_abstract_name(format!("icefield-test-ports-{first}")).unwrap();
        if let Ok(claim) = UnixDatagram::bind_addr(&name) {
            std::mem::forget(claim);
            return first;
        }
    }
    panic!("all port ranges are taken");
}

impl LocalCluster {
    /// Starts a cluster with one server, "s1". The user of this environment is logged in as its first admin.
    pub fn start() -> Self {
        Self::start_at(Ipv4Addr::LOCALHOST)
    }

    /// Like [`start`](Self::start), with the servers at another address of this machine.
    pub fn start_at(host: Ipv4Addr) -> Self {
        let mut cluster = Self::new(TestEnvironment::new(), host);
        cluster.server("s1", &["--new-cluster"]);
        cluster.log_in();
        cluster
    }

    /// Creates a cluster without any process, whose servers will be at `host`.
    pub fn new(environment: TestEnvironment, host: Ipv4Addr) -> Self {
        let (processes, ports) = Default::default();
        Self { environment, processes, ports, host, first_node_port: claim_node_ports() }
    }

    /// Waits until the new server "s1" lets its first admin log in. Returns that user's token.
    pub fn log_in(&self) -> String {
        let token = self.data("s1").join("admin-token");
        wait_for("the first admin's token", || token.exists());
        let token = fs::read_to_string(token).unwrap().trim().to_owned();
        wait_for("the first login", || {
            self.environment.run(["login", &self.url("s1"), "--token", &token]).code == Some(0)
        });
        token
    }

    /// Returns the address of a server, whether it runs or not.
    pub fn address(&mut self, server: &str) -> String {
        let port = *self.ports.entry(server.to_owned()).or_insert_with(reserved_port);
        format!("{}:{port}", self.host)
    }

    /// Gives a stopped server another address for its next start.
    pub fn move_away(&mut self, server: &str) {
        self.ports.insert(server.to_owned(), reserved_port());
    }

    /// Gives `server` the address of the stopped server `former`.
    pub fn take_address(&mut self, server: &str, former: &str) {
        self.ports.insert(server.to_owned(), self.ports[former]);
    }

    /// Starts a server.
    pub fn server(&mut self, name: &str, more: &[&str]) {
        self.server_in(name, more, &BTreeMap::new());
    }

    /// Starts a server with further environment variables.
    pub fn server_in(&mut self, name: &str, more: &[&str], variables: &BTreeMap<String, String>) {
        let arguments = self.server_arguments(name, more);
        self.spawn_in(name, arguments, variables);
    }

    /// Returns the arguments of a server's command.
    pub fn server_arguments(&mut self, name: &str, more: &[&str]) -> Vec<OsString> {
        let address = self.address(name);
        let mut arguments: Vec<OsString> = ["server", "--name", name].map(Into::into).into();
        arguments.extend(["--listen".into(), address.into()]);
        arguments.extend(["--data".into(), self.data(name).into()]);
        arguments.extend(more.iter().map(Into::into));
        arguments
    }

    /// Starts another server, and waits until it is a voter.
    pub fn add_server(&mut self, server: &str) {
        self.add_server_with(server, &[]);
    }

    /// Like [`Self::add_server`], with further arguments.
    pub fn add_server_with(&mut self, server: &str, more: &[&str]) {
        let url = self.url("s1");
        let token = self.token(&["auth", "join-token", "create", "--as-server"]);
        self.server(server, &[&["--join", &url, "--token", &token], more].concat());
        self.until("it votes", &["cluster", "member", "list", "--json"], |answer| {
            let mut servers = answer["servers"].as_array().into_iter().flatten();
            servers.any(|one| one["name"] == server && one["voter"] == true)
        });
    }

    /// Starts an agent with its own loopback address.
    pub fn agent(&mut self, node: &str, servers: &[&str], more: &[&str]) {
        self.agent_in(node, servers, more, &BTreeMap::new());
    }

    /// Like [`agent`](Self::agent), with additional environment variables. Returns the process id.
    pub fn agent_in(
        &mut self,
        node: &str,
        servers: &[&str],
        more: &[&str],
        variables: &BTreeMap<String, String>,
    ) -> u32 {
        let arguments = self.agent_arguments(node, servers, more);
        self.spawn_in(node, arguments, variables)
    }

    /// Returns the arguments of an agent's command.
    pub fn agent_arguments(&self, node: &str, servers: &[&str], more: &[&str]) -> Vec<OsString> {
        let number = node.trim_start_matches(|letter: char| !letter.is_ascii_digit());
        let mut arguments: Vec<OsString> = ["agent", "--node", node].map(Into::into).into();
        if !more.contains(&"--address") {
            arguments.extend(["--address".into(), format!("127.77.0.{number}").into()]);
        }
        arguments.extend([
            "--ports".into(),
            format!("{}-{}", self.first_node_port, self.first_node_port + NODE_PORTS - 1).into(),
        ]);
        arguments.extend(["--data".into(), self.data(node).into()]);
        for server in servers {
            arguments.extend(["--server".into(), self.url(server).into()]);
        }
        arguments.extend(more.iter().map(Into::into));
        arguments
    }

    /// Joins an agent that switches systems, as on a separate machine: it sees `NODE-store` in place of the directory `store`, and has
    /// `NODE-run` for /run.
    pub fn nixos_agent(&mut self, node: &str, more: &[&str]) {
        let store = self.environment.path("store").display().to_string();
        let own = self.environment.path(node).display().to_string();
        let url = format!("local?store={store}&state={own}-state&log={own}-log");
        let setup = format!(
            "mkdir -p {store} {own}-store {own}-run {own}-profiles; mount --bind {own}-store {store}
             export ICEFIELD_NIX_STORE='{url}' NIX_REMOTE='{url}' NIX_RUN_DIRECTORY={own}-run XDG_CACHE_HOME={own}-xdg
             set -- \"$@\" --system-profile {own}-profiles/system --system-run {own}-run"
        );
        let token = self.token(&["auth", "join-token", "create", "--node", node]);
        self.agent_after(node, &[&["--join", &token], more].concat(), &setup);
    }

    /// Starts an agent in a mount namespace of its own, after a script whose arguments are the agent's command line.
    pub fn agent_after(&mut self, node: &str, more: &[&str], script: &str) {
        let script = format!("{script}\nexec \"$@\"");
        let mut command = self.environment.command_through(&[
            "unshare",
            "--mount",
            "--propagation",
            "private",
            "sh",
            "-ec",
            &script,
            "sh",
        ]);
        self.start_process(node, command.args(self.agent_arguments(node, &["s1"], more)), &BTreeMap::new());
    }

    /// Starts `icefield` with any arguments, as the process `name`.
    pub fn spawn(&mut self, name: &str, arguments: Vec<OsString>) {
        self.spawn_in(name, arguments, &BTreeMap::new());
    }

    fn spawn_in(&mut self, name: &str, arguments: Vec<OsString>, variables: &BTreeMap<String, String>) -> u32 {
        let mut command = self.environment.command();
        command.args(arguments);
        self.start_process(name, &mut command, variables)
    }

    /// Starts any program as the process `name`.
    pub fn start_process(&mut self, name: &str, command: &mut Command, variables: &BTreeMap<String, String>) -> u32 {
        let log = File::options().create(true).append(true).open(self.log(name)).unwrap();
        command.envs(variables).stdout(Stdio::null()).stderr(log);
        let process = command.spawn().unwrap();
        let pid = process.id();
        self.processes.insert(name.to_owned(), process);
        pid
    }

    /// Kills a process with SIGKILL.
    pub fn kill(&mut self, name: &str) {
        if let Some(mut process) = self.processes.remove(name) {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Stops a process with SIGTERM, as systemd does, and waits for it to exit.
    pub fn terminate(&mut self, name: &str) {
        let mut process = self.processes.remove(name).unwrap();
        kill_process(Pid::from_child(&process), Signal::TERM).unwrap();
        wait_for("its end", || process.try_wait().unwrap().is_some());
    }

    /// Waits for a process to exit on its own, and returns its log.
    pub fn ended(&mut self, name: &str) -> String {
        let mut process = self.processes.remove(name).unwrap();
        wait_for("its end", || process.try_wait().unwrap().is_some());
        self.read_log(name)
    }

    /// True if the process has been started, and has not exited.
    pub fn is_running(&mut self, name: &str) -> bool {
        self.processes.get_mut(name).is_some_and(|process| process.try_wait().unwrap().is_none())
    }

    /// Returns the PID of a running process.
    pub fn pid(&self, name: &str) -> u32 {
        self.processes[name].id()
    }

    /// Returns the URL of a server that has an address.
    pub fn url(&self, server: &str) -> String {
        format!("https://{}:{}", self.host, self.ports[server])
    }

    /// Returns the data directory of a server or an agent.
    pub fn data(&self, name: &str) -> PathBuf {
        self.environment.path("data").join(name)
    }

    /// Returns the stderr of a process.
    pub fn read_log(&self, name: &str) -> String {
        fs::read_to_string(self.log(name)).unwrap()
    }

    fn log(&self, name: &str) -> PathBuf {
        self.environment.path(&format!("{name}.log"))
    }

    /// Runs a command with a token instead of a login.
    pub fn run_as(&self, token: &str, arguments: &[&str]) -> Outcome {
        let mut command = self.environment.command();
        command.env("ICEFIELD_TOKEN", token).env("ICEFIELD_SERVER", self.url("s1")).args(arguments);
        command.output().unwrap().into()
    }

    /// Creates a token with a command.
    pub fn token(&self, arguments: &[&str]) -> String {
        self.environment.ok(arguments).trim().to_owned()
    }

    /// Lets nodes join, each with its own token, and waits for their first heartbeats.
    pub fn join(&mut self, nodes: &[&str]) {
        for node in nodes {
            let token = self.token(&["auth", "join-token", "create", "--node", node]);
            self.agent(node, &["s1"], &["--join", &token]);
        }
        self.wait_for_heartbeat(nodes);
    }

    /// Waits for the first heartbeats of these nodes' agents. A node is listed as soon as it has a certificate, but its
    /// agent may not have saved the certificate yet.
    pub fn wait_for_heartbeat(&self, nodes: &[&str]) {
        self.until("all agents were heard from", &["node", "list", "--json"], |answer| {
            let listed = answer["nodes"].as_array().into_iter().flatten();
            let heard = listed.filter(|node| node["state"] != "joining").filter_map(|node| node["name"].as_str());
            let heard: Vec<&str> = heard.collect();
            nodes.iter().all(|node| heard.contains(node))
        });
    }

    /// Waits until `condition` is true of the output of a command with `--json`, and returns the output.
    pub fn until(&self, what: &str, arguments: &[&str], condition: impl Fn(&Value) -> bool) -> Value {
        self.environment.until(what, arguments, condition)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in self.processes.keys().chain(self.ports.keys()) {
                eprintln!("--- {name}\n{}", fs::read_to_string(self.log(name)).unwrap_or_default());
            }
        }
        for process in self.processes.values_mut() {
            // On SIGINT, an agent stops its replicas before it exits.
            if process.try_wait().is_ok_and(|ended| ended.is_none()) {
                let _ = kill_process(Pid::from_child(process), Signal::INT);
            }
        }
        for process in self.processes.values_mut() {
            let start = Instant::now();
            while start.elapsed() < Duration::from_secs(15) && process.try_wait().is_ok_and(|ended| ended.is_none()) {
                std::thread::sleep(Duration::from_millis(20));
            }
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn reserved_port() -> u16 {
    crate::reserve_port().unwrap().port()
}
