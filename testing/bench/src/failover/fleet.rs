use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use icefield_api::Servers;
use icefield_lab::{Hosts, Machine, Program};
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use crate::Failure;

/// The timeout for any wait. It is generous, for slow machines.
const TIMEOUT: Duration = Duration::from_secs(90);
/// The host on which commands run.
const OPERATOR: u16 = 1;

/// A cluster whose servers and agents each have their own network namespace. Dropping it removes everything.
pub(super) struct Fleet {
    // Fields are dropped in this order: processes, then their network and their directories.
    members: BTreeMap<String, Member>,
    hosts: Hosts,
    directory: TempDir,
    icefield: PathBuf,
}

/// A server or an agent.
struct Member {
    _machine: Machine,
    program: Program,
    host: u16,
}

impl Fleet {
    /// Starts three servers, and nodes with these names.
    pub(super) fn start(icefield: &Path, nodes: &[&str]) -> Result<Self, Failure> {
        let needs = |error| format!("machines need root, and the programs ip, unshare and setpriv: {error}");
        let hosts = Hosts::new(OPERATOR).map_err(needs)?;
        let directory = tempfile::tempdir()?;
        // The users of services must be able to traverse it.
        fs::set_permissions(directory.path(), Permissions::from_mode(0o711))?;
        let mut fleet = Self { members: BTreeMap::new(), hosts, directory, icefield: icefield.to_owned() };

        fleet.add("s1", "server --name s1 --listen ADDRESS:7700 --new-cluster", &[])?;
        let url = format!("https://{}:7700", Hosts::address(fleet.members["s1"].host));
        fleet.until("the first login", |fleet| {
            let token = fs::read_to_string(fleet.path("s1/admin-token")).map_err(|error| error.to_string())?;
            fleet.ok(&["login", &url, "--token", token.trim()]).map_err(|error| error.to_string())
        })?;
        for name in ["s2", "s3"] {
            let token = fleet.ok(&["auth", "join-token", "create", "--as-server"])?;
            let server = format!("server --name {name} --listen ADDRESS:7700 --join {url}");
            fleet.add(name, &server, &["--token", token.trim()])?;
            fleet.until("the server to become a voter", |fleet| {
                let Servers { servers, .. } =
                    fleet.read(&["cluster", "member", "list", "--json"]).map_err(|error| error.to_string())?;
                let votes = servers.iter().any(|server| server.name == name && server.voter && server.reachable);
                if votes { Ok(()) } else { Err(format!("{servers:?}")) }
            })?;
        }
        for name in nodes {
            let token = fleet.ok(&["auth", "join-token", "create", "--node", name])?;
            let agent =
                format!("agent --node {name} --address ADDRESS --listen ADDRESS:7701 --dns ADDRESS:53 --server {url}");
            fleet.add(name, &agent, &["--join", token.trim()])?;
        }
        Ok(fleet)
    }

    /// Starts `icefield` on a new host. In `arguments`, `ADDRESS` stands for the host's address.
    fn add(&mut self, name: &str, arguments: &str, credentials: &[&str]) -> Result<(), Failure> {
        let host = self.hosts.add()?;
        let machine = Machine::start(&self.hosts, host, &self.path(&format!("{name}.boot-id")))?;
        fs::create_dir(self.path(name))?;
        let mut command = self.icefield(machine.command());
        command.args(arguments.replace("ADDRESS", &Hosts::address(host).to_string()).split(' ')).args(credentials);
        command.arg("--data").arg(self.path(name)).stdout(Stdio::null()).stderr(Stdio::null());
        let program = Program::start(&mut command)?;
        self.members.insert(name.to_owned(), Member { _machine: machine, program, host });
        Ok(())
    }

    /// Returns a path in the fleet's temporary directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs `icefield`, expects success and returns its output.
    pub(super) fn ok(&self, arguments: &[&str]) -> Result<String, Failure> {
        let mut command = self.hosts.command(OPERATOR);
        command.args(["timeout", "-k", "5", "300"]);
        let output = self.icefield(command).args(arguments).output()?;
        if !output.status.success() {
            return Err(format!("`icefield {}` failed: {output:?}", arguments.join(" ")).into());
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs `icefield` and reads the JSON that it prints.
    pub(super) fn read<T: DeserializeOwned>(&self, arguments: &[&str]) -> Result<T, Failure> {
        Ok(serde_json::from_str(&self.ok(arguments)?)?)
    }

    /// Waits until `check` succeeds. Until then its error says what is missing.
    pub(super) fn until<T>(&self, what: &str, check: impl Fn(&Self) -> Result<T, String>) -> Result<T, Failure> {
        let start = Instant::now();
        loop {
            match check(self) {
                Ok(found) => return Ok(found),
                Err(missing) if start.elapsed() > TIMEOUT => {
                    return Err(format!("timed out after {TIMEOUT:?} waiting for {what}: {missing}").into());
                }
                Err(_) => sleep(Duration::from_millis(100)),
            }
        }
    }

    /// Stops a server or an agent for `time`.
    pub(super) fn stall(&self, name: &str, time: Duration) -> Result<(), Failure> {
        Ok(self.members[name].program.stall(time)?)
    }

    /// Pulls the cable of a machine, or plugs it in again.
    pub(super) fn set_plugged(&self, name: &str, plugged: bool) -> Result<(), Failure> {
        Ok(self.hosts.set_plugged(self.members[name].host, plugged)?)
    }

    /// Adds the binary to a command, and clears the caller's `icefield` settings.
    fn icefield(&self, mut command: Command) -> Command {
        for name in ["ICEFIELD_SERVER", "ICEFIELD_TOKEN", "ICEFIELD_JOIN_TOKEN"] {
            command.env_remove(name);
        }
        command.env("ICEFIELD_HOME", self.path("home")).stdin(Stdio::null()).arg(&self.icefield);
        command
    }
}
