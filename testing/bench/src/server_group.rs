use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use icefield_client::Client;
use icefield_lab::cluster::{LocalCluster, TestEnvironment};
use icefield_pki::LocalToken;

use crate::dev_cluster::binary;
use crate::processes::die_with_parent;
use crate::{Common, Failure};

pub(crate) const SERVERS: [&str; 3] = ["s1", "s2", "s3"];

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
    pub(crate) local: LocalCluster,
    /// The address that each server listens on: `127.0.0.1:PORT`.
    pub(crate) addresses: Vec<String>,
    /// A client of all three servers.
    pub(crate) client: Client,
}

impl ServerGroup {
    /// Starts the servers, and waits for a leader.
    pub(crate) async fn start(common: &Common) -> Result<Self, Failure> {
        Self::start_with(common, &[]).await
    }

    /// Like [`start`](Self::start()), with a copy of `files` in the directory of each server.
    pub(crate) async fn start_with(common: &Common, files: &[&Path]) -> Result<Self, Failure> {
        let mut local = LocalCluster::new(TestEnvironment::of(&binary(common)?), Ipv4Addr::LOCALHOST);
        local.environment.write("token", token());
        let addresses = Vec::from(SERVERS.map(|server| local.address(server)));
        let [one, two, three] = SERVERS.map(|server| format!("--peer={server}=http://{}", local.address(server)));
        for server in SERVERS {
            for file in files {
                std::fs::create_dir_all(local.data(server))?;
                std::fs::copy(file, local.data(server).join(file.file_name().ok_or("a file without a name")?))?;
            }
            local.server(server, &[&one, &two, &three, "--plain=token", &die_with_parent()]);
        }
        let group = Self { local, client: client_of(&addresses), addresses };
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

    /// Returns the number of servers that have exited.
    pub(crate) fn ended(&mut self) -> usize {
        SERVERS.iter().filter(|server| !self.local.is_running(server)).count()
    }

    /// Returns the servers' PIDs.
    pub(crate) fn pids(&self) -> Vec<u32> {
        SERVERS.map(|server| self.local.pid(server)).into()
    }

    /// Returns the resident memory of each server, in KiB.
    pub(crate) fn resident_kib(&self) -> Result<Vec<u64>, Failure> {
        self.pids().into_iter().map(resident_kib).collect()
    }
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
