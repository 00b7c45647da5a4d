use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use icefield_api::Servers;
use icefield_lab::{Hosts, Machine, Program};
use rustix::process::Signal;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::disk::Disk;
use super::interrupt;
use crate::Failure;

/// The longest time that any wait may take. It is generous, for slow machines.
const PATIENCE: Duration = Duration::from_secs(90);
/// The port of every server.
const PORT: u16 = 7700;

/// The machines of a cluster, one for its operator and one for its customers. Everything is removed when this value is
/// dropped.
pub(super) struct Fleet {
    // Fields are dropped in this order: processes, then their disk, their network and their folders.
    computers: BTreeMap<String, Computer>,
    disk: Option<Disk>,
    hosts: Hosts,
    desk: u16,
    customer: u16,
    folder: TempDir,
    /// The binary for programs that are started from now on.
    pub(super) icefield: PathBuf,
    /// The number of servers created so far; the next server's name has the next number.
    servers: usize,
}

/// A machine with a server or an agent.
struct Computer {
    /// `None` while the machine is switched off.
    machine: Option<Machine>,
    program: Option<Program>,
    host: u16,
    role: Role,
}

enum Role {
    Server,
    /// An agent, with the URL of the server that it joined by.
    Agent(String),
}

impl Fleet {
    /// Starts a cluster by the steps of docs/operations.md: three servers, then nodes with these names.
    pub(super) fn start(icefield: &Path, nodes: &[&str]) -> Result<Self, Failure> {
        let needs = |error| format!("machines need root, and the programs ip, unshare and setpriv: {error}");
        let mut hosts = Hosts::new(0).map_err(needs)?;
        let desk = hosts.add()?;
        let customer = hosts.add()?;
        let folder = tempfile::tempdir()?;
        // Services run as users of their own, who must be able to reach their folders.
        fs::set_permissions(folder.path(), Permissions::from_mode(0o711))?;
        let mut fleet = Self {
            computers: BTreeMap::new(),
            disk: None,
            hosts,
            desk,
            customer,
            folder,
            icefield: icefield.to_owned(),
            servers: 0,
        };
        let first = fleet.new_server()?;
        fleet.start_server(&first, &["--new-cluster"])?;
        let token = fleet.data(&first).join("admin-token");
        fleet.until("the first login", |fleet| {
            let token = fs::read_to_string(&token).map_err(|error| error.to_string())?;
            fleet.ok(&["login", &fleet.url(&first), "--token", token.trim()]).map_err(|error| error.to_string())
        })?;
        for _ in 0..2 {
            fleet.join_server(None)?;
        }
        for node in nodes {
            fleet.add_machine(node, Role::Agent(String::new()))?;
            if Some(node) == nodes.last() {
                fleet.disk = Some(Disk::mount(&fleet.data(node))?);
            }
            fleet.switch_on(node)?;
            fleet.join_agent(node)?;
        }
        Ok(fleet)
    }

    /// A path in the operator's folder.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The folder of a machine's server or agent.
    pub(super) fn data(&self, name: &str) -> PathBuf {
        self.path(name).join("data")
    }

    /// Returns the small disk that holds the last node's data folder.
    pub(super) fn small_disk(&self) -> Result<&Disk, Failure> {
        self.disk.as_ref().ok_or_else(|| "no node has a small disk".into())
    }

    /// Returns the network namespace of the customers' host.
    pub(super) fn customers_network(&self) -> PathBuf {
        self.hosts.namespace(self.customer)
    }

    /// The present address of a machine.
    pub(super) fn address(&self, name: &str) -> Ipv4Addr {
        self.hosts.address_of(self.computers[name].host)
    }

    /// The present URL of a server.
    pub(super) fn url(&self, server: &str) -> String {
        format!("https://{}:{PORT}", self.address(server))
    }

    /// Runs `icefield` on the operator's own machine.
    pub(super) fn run(&self, arguments: &[&str]) -> Result<Output, Failure> {
        let mut command = self.hosts.command(self.desk);
        // No command should take this long. A timeout makes it fail instead of blocking the day.
        command.args(["timeout", "-k", "5", "300"]);
        self.finish(&mut command, "home", arguments)
    }

    /// Runs `icefield` on one of the machines with the login in the folder `home`, and returns its output.
    pub(super) fn output_on(&self, name: &str, home: &str, arguments: &[&str]) -> Result<String, Failure> {
        success(arguments, &self.finish(&mut self.machine(name)?.command(), home, arguments)?)
    }

    fn finish(&self, command: &mut Command, home: &str, arguments: &[&str]) -> Result<Output, Failure> {
        self.prepare(command, home).args(arguments);
        let output = command.output()?;
        interrupt::check()?;
        Ok(output)
    }

    /// Runs `icefield`, expects success and returns its output.
    pub(super) fn output_of(&self, arguments: &[&str]) -> Result<String, Failure> {
        success(arguments, &self.run(arguments)?)
    }

    /// Runs `icefield` and expects success.
    pub(super) fn ok(&self, arguments: &[&str]) -> Result<(), Failure> {
        self.output_of(arguments).map(drop)
    }

    /// Runs `icefield` and reads the JSON that it prints.
    pub(super) fn read<T: DeserializeOwned>(&self, arguments: &[&str]) -> Result<T, Failure> {
        Ok(serde_json::from_str(&self.output_of(arguments)?)?)
    }

    /// Waits until `look` succeeds. Until then its error says what is missing.
    pub(super) fn until<T>(&self, what: &str, look: impl Fn(&Self) -> Result<T, String>) -> Result<T, Failure> {
        let start = Instant::now();
        loop {
            interrupt::check()?;
            match look(self) {
                Ok(found) => return Ok(found),
                Err(missing) if start.elapsed() > PATIENCE => {
                    return Err(format!("waited {PATIENCE:?} in vain for {what}: {missing}").into());
                }
                Err(_) => sleep(Duration::from_millis(100)),
            }
        }
    }

    /// Returns the cluster's list of servers.
    pub(super) fn servers(&self) -> Result<Servers, Failure> {
        self.read(&["member", "list", "--json"])
    }

    /// Adds a machine for a new server, switches it on and returns its new name.
    pub(super) fn new_server(&mut self) -> Result<String, Failure> {
        self.servers += 1;
        let name = format!("s{}", self.servers);
        self.add_machine(&name, Role::Server)?;
        self.switch_on(&name)?;
        Ok(name)
    }

    /// Adds a new server, in place of `replaced` if that is given, and waits until it is a voter.
    pub(super) fn join_server(&mut self, replaced: Option<&str>) -> Result<String, Failure> {
        let known = self.servers()?.servers;
        let by = known.iter().find(|server| Some(server.name.as_str()) != replaced && server.answers);
        let by = by.ok_or("no server answers")?.api.clone();
        let name = self.new_server()?;
        let token = self.output_of(&["join-token", "create", "--as-server"])?;
        let mut arguments = vec!["--join", &by, "--token", token.trim()];
        arguments.extend(replaced.iter().flat_map(|replaced| ["--replace", replaced]));
        self.start_server(&name, &arguments)?;
        self.until_it_votes(&name)?;
        Ok(name)
    }

    /// Waits until a server answers at its present address and is a voter.
    pub(super) fn until_it_votes(&self, name: &str) -> Result<(), Failure> {
        let url = self.url(name);
        self.until(&format!("{name} to vote"), |fleet| {
            let servers = fleet.servers().map_err(|error| error.to_string())?;
            let votes =
                servers.servers.iter().any(|one| one.name == name && one.api == url && one.voter && one.answers);
            if votes { Ok(()) } else { Err(format!("{servers:?}")) }
        })
    }

    /// Joins an agent with a new token, through the cluster's first server.
    pub(super) fn join_agent(&mut self, node: &str) -> Result<(), Failure> {
        let servers = self.servers()?.servers;
        let server = servers.first().ok_or("there is no server")?.api.clone();
        self.computer(node)?.role = Role::Agent(server);
        let token = self.output_of(&["join-token", "create", "--node", node])?;
        self.start_agent(node, &["--join", token.trim()])
    }

    /// Starts the server of a machine.
    pub(super) fn start_server(&mut self, name: &str, more: &[&str]) -> Result<(), Failure> {
        let listen = format!("{}:{PORT}", self.address(name));
        self.start_program(name, &["server", "--name", name, "--listen", &listen], more)
    }

    /// Starts the agent of a machine with its usual arguments and `more`.
    pub(super) fn start_agent(&mut self, name: &str, more: &[&str]) -> Result<(), Failure> {
        let Role::Agent(server) = &self.computers[name].role else { return Err(format!("{name} is no node").into()) };
        let address = self.address(name).to_string();
        let server = server.clone();
        let listen = format!("{address}:7701");
        let dns = format!("{address}:53");
        let arguments =
            ["agent", "--node", name, "--address", &address, "--listen", &listen, "--dns", &dns, "--server", &server];
        self.start_program(name, &arguments, more)
    }

    /// Starts the server or agent of a machine, as its boot would.
    pub(super) fn restart(&mut self, name: &str) -> Result<(), Failure> {
        match self.computers[name].role {
            Role::Server => self.start_server(name, &[]),
            Role::Agent(_) => self.start_agent(name, &[]),
        }
    }

    fn start_program(&mut self, name: &str, arguments: &[&str], more: &[&str]) -> Result<(), Failure> {
        let log = File::options().create(true).append(true).open(self.log(name))?;
        let mut command = self.machine(name)?.command();
        self.prepare(&mut command, "home").args(arguments).args(more).arg("--data").arg(self.data(name));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.computer(name)?.program = Some(Program::start(&mut command)?);
        Ok(())
    }

    /// Ends the server or agent of a machine with a signal.
    pub(super) fn end(&mut self, name: &str, signal: Signal) -> Result<(), Failure> {
        if let Some(program) = self.computer(name)?.program.take() {
            program.end(signal, PATIENCE)?;
        }
        Ok(())
    }

    /// Waits until the server of a machine has ended by itself.
    pub(super) fn until_it_ends(&mut self, name: &str) -> Result<(), Failure> {
        if let Some(mut program) = self.computer(name)?.program.take() {
            program.wait(PATIENCE).map_err(|error| format!("{name}: {error}"))?;
        }
        Ok(())
    }

    /// Kills all processes of a machine, which stays switched on.
    pub(super) fn kill_all(&mut self, name: &str) -> Result<(), Failure> {
        // `kill -1` spares the process that calls it, so the shell survives.
        self.machine(name)?.command().args(["sh", "-c", "kill -9 -1"]).output()?;
        self.computer(name)?.program = None;
        Ok(())
    }

    /// Stops the server or the agent of a machine for `time`.
    pub(super) fn stall(&self, name: &str, time: Duration) -> Result<(), Failure> {
        Ok(self.computers[name].program.as_ref().ok_or("nothing runs there")?.stall(time)?)
    }

    /// Switches a machine off, as a power cut does.
    pub(super) fn switch_off(&mut self, name: &str) -> Result<(), Failure> {
        // A machine without power answers nothing. Without this, the kernel would still refuse connections to its
        // address.
        self.set_plugged(name, false)?;
        let computer = self.computer(name)?;
        (computer.machine, computer.program) = (None, None);
        Ok(())
    }

    /// Switches a machine on. Nothing is started there yet.
    pub(super) fn switch_on(&mut self, name: &str) -> Result<(), Failure> {
        let host = self.computer(name)?.host;
        let machine = Machine::start(&self.hosts, host, &self.path(name).join("boot-id"))?;
        self.computer(name)?.machine = Some(machine);
        self.set_plugged(name, true)
    }

    /// Pulls the cable of a machine, or plugs it in again.
    pub(super) fn set_plugged(&self, name: &str, plugged: bool) -> Result<(), Failure> {
        Ok(self.hosts.set_plugged(self.computers[name].host, plugged)?)
    }

    /// Gives a machine another address.
    pub(super) fn move_away(&mut self, name: &str) -> Result<(), Failure> {
        let host = self.computer(name)?.host;
        Ok(self.hosts.move_away(host)?)
    }

    /// Empties the data folder of a machine whose agent is stopped.
    pub(super) fn clear(&self, name: &str) -> Result<(), Failure> {
        for entry in fs::read_dir(self.data(name))? {
            let entry = entry?;
            if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path())? } else { fs::remove_file(entry.path())? }
        }
        Ok(())
    }

    /// Removes a machine and its data for good.
    pub(super) fn scrap(&mut self, name: &str) -> Result<(), Failure> {
        self.switch_off(name)?;
        if let Some(computer) = self.computers.remove(name) {
            self.hosts.remove(computer.host);
        }
        Ok(fs::remove_dir_all(self.path(name))?)
    }

    /// Returns the last lines of every machine's log.
    pub(super) fn ends_of_logs(&self, lines: usize) -> String {
        let mut text = String::new();
        for name in self.computers.keys() {
            let log = fs::read(self.log(name)).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let all: Vec<&str> = log.lines().collect();
            text += &format!("--- {name}\n{}\n", all[all.len().saturating_sub(lines)..].join("\n"));
        }
        text
    }

    /// Adds a machine that is switched off.
    fn add_machine(&mut self, name: &str, role: Role) -> Result<(), Failure> {
        let computer = Computer { machine: None, program: None, host: self.hosts.add()?, role };
        self.computers.insert(name.to_owned(), computer);
        Ok(fs::create_dir_all(self.data(name))?)
    }

    fn computer(&mut self, name: &str) -> Result<&mut Computer, Failure> {
        self.computers.get_mut(name).ok_or_else(|| format!("there is no machine {name}").into())
    }

    fn machine(&self, name: &str) -> Result<&Machine, Failure> {
        let machine = self.computers.get(name).and_then(|computer| computer.machine.as_ref());
        machine.ok_or_else(|| format!("{name} is switched off").into())
    }

    fn log(&self, name: &str) -> PathBuf {
        self.path(name).join("log")
    }

    /// Adds the binary to a command, without the `icefield` settings of the person who runs this program.
    fn prepare<'c>(&self, command: &'c mut Command, home: &str) -> &'c mut Command {
        for name in ["ICEFIELD_SERVER", "ICEFIELD_TOKEN", "ICEFIELD_JOIN_TOKEN"] {
            command.env_remove(name);
        }
        command.env("ICEFIELD_HOME", self.path(home)).env("NO_COLOR", "1").stdin(Stdio::null()).arg(&self.icefield)
    }
}

/// Returns the output of a command that has succeeded.
fn success(arguments: &[&str], output: &Output) -> Result<String, Failure> {
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let output_of = [&output.stdout[..], &output.stderr[..]].concat();
    let output_of = String::from_utf8_lossy(&output_of).into_owned();
    Err(format!("`icefield {}` ended with {}: {}", arguments.join(" "), output.status, output_of.trim()).into())
}
