use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use icefield_client::Client;
use icefield_pki::LocalToken;
use tempfile::TempDir;

use crate::dev_cluster::binary;
use crate::processes::Processes;
use crate::{Common, Failure};

/// The token that all these servers accept.
static TOKEN: LazyLock<LocalToken> = LazyLock::new(|| LocalToken::generate().expect("there are random numbers"));

/// Returns the servers' token.
pub(crate) fn token() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| TOKEN.reveal().to_string());
    &TEXT
}

/// Returns the authorization header line with the servers' token.
pub(crate) fn authorization() -> &'static str {
    static LINE: LazyLock<String> = LazyLock::new(|| format!("authorization: Bearer {}\r\n", TOKEN.reveal()));
    &LINE
}

/// Returns a client of the servers at these addresses.
pub(crate) fn client_of<'a>(addresses: impl IntoIterator<Item = &'a String>) -> Client {
    Client::local(&TOKEN, addresses.into_iter().map(|address| format!("http://{address}")))
}

/// Three servers on loopback, each a process, started as `icefield dev` starts them. They are killed when this value is
/// dropped.
pub(crate) struct ServerGroup {
    servers: Processes,
    /// The address that each server listens on: `127.0.0.1:PORT`.
    pub(crate) addresses: Vec<String>,
    /// A client of all three servers.
    pub(crate) client: Client,
    home: TempDir,
}

impl ServerGroup {
    /// Starts the servers, and waits for a leader.
    pub(crate) async fn start(common: &Common) -> Result<Self, Failure> {
        Self::start_with(common, &[]).await
    }

    /// Like [`start`](Self::start()), with a copy of `files` in the directory of each server.
    pub(crate) async fn start_with(common: &Common, files: &[&Path]) -> Result<Self, Failure> {
        let binary = binary(common)?;
        let home = tempfile::tempdir()?;
        let addresses = reserve_addresses(3)?;
        let peers: Vec<String> =
            addresses.iter().enumerate().map(|(at, address)| format!("--peer=s{at}=http://{address}")).collect();
        let client = client_of(&addresses);
        std::fs::write(home.path().join("token"), TOKEN.reveal())?;
        let mut group = Self { servers: Processes::default(), addresses, client, home };
        for at in 0..group.addresses.len() {
            for file in files {
                let directory = group.home.path().join(format!("s{at}"));
                std::fs::create_dir_all(&directory)?;
                std::fs::copy(file, directory.join(file.file_name().ok_or("a file without a name")?))?;
            }
            group.servers.push(server(&binary, at, &group.addresses[at], &peers, group.home.path())?);
        }
        let began = Instant::now();
        loop {
            match group.client.status(None, Duration::ZERO).await {
                Ok(status) if status.leader.is_some() => return Ok(group),
                Err(error) if began.elapsed() > Duration::from_secs(30) => return Err(error.into()),
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    /// Returns the address of the leader.
    pub(crate) async fn leader(&self) -> Result<String, Failure> {
        let status = self.client.status(None, Duration::ZERO).await?;
        let leads = |server: &&icefield_api::ServerStatus| server.leader;
        let leader = status.servers.iter().find(leads).ok_or("no leader was elected")?;
        Ok(leader.api.trim_start_matches("http://").to_owned())
    }

    /// Returns the file with the token that the servers accept.
    pub(crate) fn token_file(&self) -> PathBuf {
        self.home.path().join("token")
    }

    /// Returns the number of servers that have exited.
    pub(crate) fn ended(&mut self) -> usize {
        self.servers.iter_mut().filter_map(|server| server.try_wait().ok().flatten()).count()
    }

    /// Returns the servers' PIDs.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Child::id).collect()
    }

    /// Returns the resident memory of each server, in KiB.
    pub(crate) fn resident_kib(&self) -> Result<Vec<u64>, Failure> {
        self.servers.iter().map(|server| resident_kib(server.id())).collect()
    }
}

fn server(binary: &Path, at: usize, address: &str, peers: &[String], home: &Path) -> Result<Child, Failure> {
    let mut command = Command::new(binary);
    command
        .args(["server", "--name", &format!("s{at}"), "--listen", address])
        .args(peers)
        .arg("--plain")
        .arg(home.join("token"))
        .arg("--data")
        .arg(home.join(format!("s{at}")));
    command.args(["--die-with-parent", &std::process::id().to_string()]);
    Ok(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?)
}

/// Reserves loopback addresses for servers.
pub(crate) fn reserve_addresses(count: usize) -> Result<Vec<String>, Failure> {
    (0..count).map(|_| Ok(icefield_lab::reserve_port()?.to_string())).collect()
}

/// Returns the resident memory of a process, in KiB.
pub(crate) fn resident_kib(pid: u32) -> Result<u64, Failure> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let number = line.and_then(|line| line.trim().strip_suffix(" kB")?.trim().parse().ok());
    number.ok_or_else(|| format!("cannot read the resident memory from /proc/{pid}/status").into())
}
