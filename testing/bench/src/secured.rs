use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use icefield_client::{Client, Http, HttpOptions};
use icefield_pki::{UserToken, joining_config};

use crate::dev_cluster::binary;
use crate::server_group::{reserve_addresses, resident_kib};
use crate::{Common, Failure};

/// A server with TLS and the agents of its cluster. They are stopped when this value is dropped.
pub(crate) struct SecureCluster {
    binary: PathBuf,
    server: Child,
    agents: Vec<Child>,
    pub(crate) address: String,
    pub(crate) token: UserToken,
    home: tempfile::TempDir,
}

impl SecureCluster {
    /// Starts a server, with `open_files` as its limit of open files if that is given.
    pub(crate) async fn start(common: &Common, open_files: Option<u32>) -> Result<Self, Failure> {
        let binary = binary(common)?;
        let home = tempfile::tempdir()?;
        let data = home.path().join("s0");
        let address = reserve_addresses(1)?.remove(0);
        let mut command = match open_files {
            None => Command::new(&binary),
            Some(files) => {
                let mut shell = Command::new("sh");
                shell.args(["-c", &format!("ulimit -n {files} && exec \"$0\" \"$@\"")]).arg(&binary);
                shell
            }
        };
        command.args(["server", "--name", "s0", "--listen", &address, "--new-cluster", "--data"]).arg(&data);
        let server = spawn(command)?;
        let mut secured = Self { binary, server, agents: Vec::new(), address, token: token(&data).await?, home };
        let began = Instant::now();
        while let Err(error) = secured.client().status(None, Duration::ZERO).await {
            if began.elapsed() > Duration::from_secs(30) || secured.ended() {
                return Err(error.into());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(secured)
    }

    /// Returns a client with connections of its own, logged in as the first admin.
    pub(crate) fn client(&self) -> Client {
        let http = Http::new(HttpOptions::default(), Some(joining_config(self.token.authority())));
        Client::over(http, [self.url()]).with_token(&self.token.reveal())
    }

    fn url(&self) -> String {
        format!("https://{}", self.address)
    }

    /// Returns a command that runs `icefield` as the first admin, by way of the programs in `wrapper`.
    pub(crate) fn command(&self, wrapper: &[&str]) -> Command {
        let mut command = Command::new("env");
        command.args(wrapper).arg(&self.binary).stdin(Stdio::null());
        command.env("ICEFIELD_HOME", self.home.path()).env("ICEFIELD_TOKEN", &*self.token.reveal());
        command.env("ICEFIELD_SERVER", self.url());
        command
    }

    /// Runs `icefield` as the first admin, and returns its output.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<String, Failure> {
        let output = self.command(&[]).args(arguments).output()?;
        if output.status.success() {
            return Ok(String::from_utf8(output.stdout)?.trim().to_owned());
        }
        Err(format!("icefield {arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr)).into())
    }

    /// Starts the agent of a node, and returns the address of the agent's own API.
    pub(crate) fn agent(&mut self, node: &str) -> Result<String, Failure> {
        let join = self.run(&["auth", "join-token", "create", "--node", node])?;
        let listen = reserve_addresses(1)?.remove(0);
        let mut command = Command::new(&self.binary);
        command.args(["agent", "--node", node, "--address", "127.0.0.1", "--listen", &listen, "--no-peers"]);
        command.args(["--server", &self.url(), "--data"]).arg(self.home.path().join(node));
        self.agents.push(spawn(command.env("ICEFIELD_JOIN_TOKEN", join))?);
        Ok(listen)
    }

    /// Starts `icefield machine join` with a seed, as the machine with this number.
    pub(crate) fn machine(&mut self, seed: &Path, number: u16) -> Result<(), Failure> {
        let mut command = Command::new(&self.binary);
        command.args(["machine", "join", "--no-setup", "--port", "0", "--seed"]).arg(seed);
        self.agents
            .push(spawn(command.arg("--data").arg(self.home.path().join(format!("machine-{number}"))).arg("--"))?);
        Ok(())
    }

    /// Starts the server's git endpoint with SSH at `address`. Returns the PIDs of the server and of the endpoint.
    pub(crate) fn git_endpoint(&mut self, address: &str) -> Result<[u32; 2], Failure> {
        let mut command = Command::new(&self.binary);
        command
            .args(["git", "serve", "--server", &self.url(), "--ssh", address, "--data"])
            .arg(self.home.path().join("s0"));
        let endpoint = spawn(command)?;
        let processes = [self.server.id(), endpoint.id()];
        self.agents.push(endpoint);
        Ok(processes)
    }

    /// Lets the users of services pass through the temporary directory.
    pub(crate) fn open_to_services(&self) -> Result<(), Failure> {
        Ok(std::fs::set_permissions(self.home.path(), std::os::unix::fs::PermissionsExt::from_mode(0o711))?)
    }

    /// Writes a file into the temporary directory, and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> Result<String, Failure> {
        let path = self.home.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.to_str().ok_or("the path of the temporary directory is not UTF-8")?.to_owned())
    }

    pub(crate) fn ended(&mut self) -> bool {
        self.server.try_wait().is_ok_and(|ended| ended.is_some())
    }

    /// Returns the server's memory in MiB, a second after the last request, when it has freed its buffers.
    pub(crate) async fn settled(&self) -> Result<f64, Failure> {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(resident_kib(self.server.id())? as f64 / 1024.0)
    }
}

impl Drop for SecureCluster {
    fn drop(&mut self) {
        for agent in &mut self.agents {
            // On SIGINT, an agent stops its replicas before it exits.
            let process = rustix::process::Pid::from_child(agent);
            let _ = rustix::process::kill_process(process, rustix::process::Signal::INT);
            let _ = agent.wait();
        }
        // Errors are ignored: the server ends with this process anyway.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// Starts a process that exits together with this one.
fn spawn(mut command: impl std::borrow::BorrowMut<Command>) -> Result<Child, Failure> {
    let command = command.borrow_mut();
    command.args(["--die-with-parent", &std::process::id().to_string()]);
    Ok(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?)
}

/// Waits for the first admin's token in a server's directory.
pub(crate) async fn token(data: &Path) -> Result<UserToken, Failure> {
    let began = Instant::now();
    loop {
        match std::fs::read_to_string(data.join("admin-token")) {
            Ok(text) => return Ok(text.parse()?),
            Err(error) if began.elapsed() > Duration::from_secs(30) => return Err(error.into()),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}
