//! A cluster with mTLS: real servers and agents on this machine, each in its own process.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use icefield_client::{Http, HttpOptions, IdentityDirectory, Keyring};
use icefield_pki::ExpectedPeer;
use serde_json::Value;

use super::{Outcome, TestEnvironment, WAIT_TIMEOUT};

/// The servers and agents of a cluster. They are stopped when this value is dropped.
pub(crate) struct SecureCluster {
    pub(crate) environment: TestEnvironment,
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

impl SecureCluster {
    /// Starts a cluster with one server, "s1". The user of this environment is logged in as its first admin.
    pub(crate) fn start() -> Self {
        Self::start_at(Ipv4Addr::LOCALHOST)
    }

    /// Like [`start`](Self::start), with the servers at another address of this machine.
    pub(crate) fn start_at(host: Ipv4Addr) -> Self {
        let first_node_port = claim_node_ports();
        let (processes, ports) = Default::default();
        let mut cluster = Self { environment: TestEnvironment::new(), processes, ports, host, first_node_port };
        cluster.server("s1", &["--new-cluster"]);
        let token = cluster.data("s1").join("admin-token");
        wait_for("the first admin's token", || token.exists());
        let token = fs::read_to_string(token).unwrap();
        let url = cluster.url("s1");
        wait_for("the first login", || {
            cluster.environment.run(["login", &url, "--token", token.trim()]).code == Some(0)
        });
        cluster
    }

    /// Returns the address of a server, whether it runs or not.
    pub(crate) fn address(&mut self, server: &str) -> String {
        let port = *self.ports.entry(server.to_owned()).or_insert_with(reserved_port);
        format!("{}:{port}", self.host)
    }

    /// Gives a stopped server another address for its next start.
    pub(crate) fn move_away(&mut self, server: &str) {
        self.ports.insert(server.to_owned(), reserved_port());
    }

    /// Gives `server` the address of the stopped server `former`.
    pub(crate) fn take_address(&mut self, server: &str, former: &str) {
        self.ports.insert(server.to_owned(), self.ports[former]);
    }

    /// Starts a server.
    pub(crate) fn server(&mut self, name: &str, more: &[&str]) {
        self.server_in(name, more, &BTreeMap::new());
    }

    /// Starts a server with further environment variables.
    pub(crate) fn server_in(&mut self, name: &str, more: &[&str], variables: &BTreeMap<String, String>) {
        let address = self.address(name);
        let mut arguments: Vec<OsString> = ["server", "--name", name].map(Into::into).into();
        arguments.extend(["--listen".into(), address.into()]);
        arguments.extend(["--data".into(), self.data(name).into()]);
        arguments.extend(more.iter().map(Into::into));
        self.spawn_in(name, arguments, variables);
    }

    /// Starts another server, and waits until it is a voter.
    pub(crate) fn add_server(&mut self, server: &str) {
        let url = self.url("s1");
        let token = self.token(&["auth", "join-token", "create", "--as-server"]);
        self.server(server, &["--join", &url, "--token", &token]);
        self.until("it votes", &["cluster", "member", "list", "--json"], |answer| {
            let mut servers = answer["servers"].as_array().into_iter().flatten();
            servers.any(|one| one["name"] == server && one["voter"] == true)
        });
    }

    /// Starts an agent with its own loopback address.
    pub(crate) fn agent(&mut self, node: &str, servers: &[&str], more: &[&str]) {
        self.agent_in(node, servers, more, &BTreeMap::new());
    }

    /// Like [`agent`](Self::agent), with additional environment variables. Returns the process id.
    pub(crate) fn agent_in(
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
    pub(crate) fn agent_arguments(&self, node: &str, servers: &[&str], more: &[&str]) -> Vec<OsString> {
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
    pub(crate) fn nixos_agent(&mut self, node: &str, more: &[&str]) {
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
    pub(crate) fn agent_after(&mut self, node: &str, more: &[&str], script: &str) {
        let mut command = self.agent_command(node, more, script);
        self.start_process(node, &mut command, &BTreeMap::new());
    }

    fn agent_command(&self, node: &str, more: &[&str], script: &str) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-ec", &format!("{script}\nexec \"$@\""), "sh"]);
        let own = self.environment.command();
        command.arg(own.get_program()).args(self.agent_arguments(node, &["s1"], more));
        for (name, value) in own.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.current_dir(self.environment.path("")).stdin(Stdio::null());
        command
    }

    /// Starts `icefield` with any arguments, as the process `name`.
    pub(crate) fn spawn(&mut self, name: &str, arguments: Vec<OsString>) {
        self.spawn_in(name, arguments, &BTreeMap::new());
    }

    fn spawn_in(&mut self, name: &str, arguments: Vec<OsString>, variables: &BTreeMap<String, String>) -> u32 {
        let mut command = self.environment.command();
        command.args(arguments);
        self.start_process(name, &mut command, variables)
    }

    /// Starts any program as the process `name`.
    pub(crate) fn start_process(
        &mut self,
        name: &str,
        command: &mut Command,
        variables: &BTreeMap<String, String>,
    ) -> u32 {
        let log = File::options().create(true).append(true).open(self.log(name)).unwrap();
        command.envs(variables).stdout(Stdio::null()).stderr(log);
        let process = command.spawn().unwrap();
        let pid = process.id();
        self.processes.insert(name.to_owned(), process);
        pid
    }

    /// Kills a process with SIGKILL.
    pub(crate) fn kill(&mut self, name: &str) {
        if let Some(mut process) = self.processes.remove(name) {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Stops a process with SIGTERM, as systemd does, and waits for it to exit.
    pub(crate) fn terminate(&mut self, name: &str) {
        let mut process = self.processes.remove(name).unwrap();
        let pid = rustix::process::Pid::from_child(&process);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        wait_for("its end", || process.try_wait().unwrap().is_some());
    }

    /// Waits for a process to exit on its own, and returns its log.
    pub(crate) fn ended(&mut self, name: &str) -> String {
        let mut process = self.processes.remove(name).unwrap();
        wait_for("its end", || process.try_wait().unwrap().is_some());
        self.read_log(name)
    }

    pub(crate) fn is_running(&mut self, name: &str) -> bool {
        self.processes.get_mut(name).is_some_and(|process| process.try_wait().unwrap().is_none())
    }

    /// Returns the PID of a running process.
    pub(crate) fn pid(&self, name: &str) -> u32 {
        self.processes[name].id()
    }

    pub(crate) fn url(&self, server: &str) -> String {
        format!("https://{}:{}", self.host, self.ports[server])
    }

    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.environment.path("data").join(name)
    }

    pub(crate) fn read_log(&self, name: &str) -> String {
        fs::read_to_string(self.log(name)).unwrap()
    }

    fn log(&self, name: &str) -> PathBuf {
        self.environment.path(&format!("{name}.log"))
    }

    /// Runs a command with a token instead of a login.
    pub(crate) fn run_as(&self, token: &str, arguments: &[&str]) -> Outcome {
        let mut command = self.environment.command();
        command.env("ICEFIELD_TOKEN", token).env("ICEFIELD_SERVER", self.url("s1")).args(arguments);
        command.output().unwrap().into()
    }

    /// Creates a token with a command.
    pub(crate) fn token(&self, arguments: &[&str]) -> String {
        self.environment.ok(arguments).trim().to_owned()
    }

    /// Lets nodes join, each with its own token, and waits for their first heartbeats.
    pub(crate) fn join(&mut self, nodes: &[&str]) {
        for node in nodes {
            let token = self.token(&["auth", "join-token", "create", "--node", node]);
            self.agent(node, &["s1"], &["--join", &token]);
        }
        self.wait_for_heartbeat(nodes);
    }

    /// Waits for the first heartbeats of these nodes' agents. A node is listed as soon as it has a certificate, but its
    /// agent may not have saved the certificate yet.
    pub(crate) fn wait_for_heartbeat(&self, nodes: &[&str]) {
        self.until("all agents were heard from", &["node", "list", "--json"], |answer| {
            let listed = answer["nodes"].as_array().into_iter().flatten();
            let heard = listed.filter(|node| node["state"] != "joining").filter_map(|node| node["name"].as_str());
            let heard: Vec<&str> = heard.collect();
            nodes.iter().all(|node| heard.contains(node))
        });
    }

    /// Waits until `condition` is true of the output of a command with `--json`, and returns the output.
    pub(crate) fn until(&self, what: &str, arguments: &[&str], condition: impl Fn(&Value) -> bool) -> Value {
        let start = Instant::now();
        loop {
            let outcome = self.environment.run(arguments);
            let answer = serde_json::from_str(&outcome.stdout).unwrap_or(Value::Null);
            if outcome.code == Some(0) && condition(&answer) {
                return answer;
            }
            assert!(start.elapsed() < WAIT_TIMEOUT, "waited in vain until {what}: {outcome:#?}");
            super::back_off(start);
        }
    }
}

impl Drop for SecureCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in self.processes.keys().chain(self.ports.keys()) {
                eprintln!("--- {name}\n{}", fs::read_to_string(self.log(name)).unwrap_or_default());
            }
        }
        for process in self.processes.values_mut() {
            // On SIGINT, an agent stops its replicas before it exits.
            let pid = process.id().to_string();
            let _ = std::process::Command::new("kill").args(["-INT", &pid]).status();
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

/// Waits until `condition` is true.
pub(crate) fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "waited in vain for {what}");
        super::back_off(start);
    }
}

fn reserved_port() -> u16 {
    icefield_lab::reserve_port().unwrap().port()
}

/// Sends a GET request, with a token if there is one. Returns the status and the body of the response, or 0 and the
/// reason why there is none.
pub(crate) fn fetch(http: &Http, url: &str, token: Option<&str>) -> (u16, String) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut request = http.client().get(url).timeout(Duration::from_secs(20));
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        match request.send().await {
            Ok(answer) => (answer.status().as_u16(), answer.text().await.unwrap_or_default()),
            Err(error) => (0, format!("{error:?}")),
        }
    })
}

/// Sends a request with a body, and with the certificate in a machine's directory. Returns the status.
pub(crate) fn send_as(directory: &Path, method: &str, url: &str, body: &'static str) -> u16 {
    let keyring = Keyring::new(IdentityDirectory::new(directory).load().unwrap().unwrap());
    let http = keyring.http(HttpOptions::default(), ExpectedPeer::Server);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        http.client().request(method.parse().unwrap(), url).body(body).send().await.unwrap().status().as_u16()
    })
}

/// Sends a GET request with the certificate in a machine's directory.
pub(crate) fn get_as(directory: &Path, url: &str) -> (u16, String) {
    let keyring = Keyring::new(IdentityDirectory::new(directory).load().unwrap().unwrap());
    fetch(&keyring.http(HttpOptions::default(), ExpectedPeer::Server), url, None)
}
