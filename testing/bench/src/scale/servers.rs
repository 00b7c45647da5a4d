use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use icefield_api::{JoinRole, JoinTokenRequest};
use icefield_client::{Client, Http, HttpOptions, MetricsOf};
use icefield_pki::{JoinToken, UserToken, joining_config};
use icefield_spec::Millis;
use tempfile::TempDir;

use crate::Failure;
use crate::processes::Processes;
use crate::secured::token;
use crate::server_group::reserve_addresses;

/// Three servers with TLS, set up as an operator would. They are killed when this value is dropped.
pub(super) struct SecureGroup {
    servers: Processes,
    pub(super) addresses: Vec<String>,
    pub(super) token: UserToken,
    /// A client of all three, logged in as the first admin.
    pub(super) client: Client,
    _home: TempDir,
}

impl SecureGroup {
    /// Starts the servers, and waits until all are voters.
    pub(super) async fn start(binary: &Path) -> Result<Self, Failure> {
        let home = tempfile::tempdir()?;
        let addresses = reserve_addresses(3)?;
        let server = |at: usize| {
            let mut command = Command::new(binary);
            command.args(["server", "--name", &format!("s{at}"), "--listen", &addresses[at], "--data"]);
            command
                .arg(home.path().join(format!("s{at}")))
                .args(["--die-with-parent", &std::process::id().to_string()]);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            command
        };
        let mut servers = Processes::default();
        servers.push(server(0).arg("--new-cluster").spawn()?);
        let token = token(&home.path().join("s0")).await?;
        let urls: Vec<String> = addresses.iter().map(|address| format!("https://{address}")).collect();
        let http = Http::new(HttpOptions::default(), Some(joining_config(token.authority())));
        let client = Client::over(http, urls.clone()).with_token(&token.reveal());
        let began = Instant::now();
        // The token's file is there a moment before the cluster knows the token.
        while client.members().await.is_err() && began.elapsed() < Duration::from_secs(30) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        for at in 1..3 {
            let join = JoinToken::generate(token.authority())?;
            let id = join.id();
            let hash = join.hash();
            let ttl = Millis::new(60_000);
            client
                .create_join_token(&JoinTokenRequest { id, hash, role: JoinRole::Server, name: None, pool: None, ttl })
                .await?;
            servers.push(server(at).args(["--join", &urls[0]]).env("ICEFIELD_JOIN_TOKEN", &*join.reveal()).spawn()?);
        }
        let began = Instant::now();
        while client.members().await?.servers.iter().filter(|server| server.voter).count() < 3 {
            if began.elapsed() > Duration::from_secs(30) {
                return Err("the servers have not formed a group".into());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        // The servers agree on their version within a second or two, and only then know pools.
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok(Self { servers, addresses, token, client, _home: home })
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(std::process::Child::id).collect()
    }

    /// Returns the index of the leader, and its term.
    pub(super) async fn leader(&self) -> Result<(usize, u64), Failure> {
        let client = self.client.clone().retry_for(super::WAIT_TIMEOUT);
        let leader =
            client.members().await?.servers.into_iter().find(|server| server.leader).ok_or("no leader was elected")?;
        let at = self
            .addresses
            .iter()
            .position(|address| leader.api.ends_with(address))
            .ok_or("the leader is an unknown server")?;
        // The metrics of a follower are short.
        let text = client.starting_with(at + 1).metrics(MetricsOf::Server).await?;
        let text = String::from_utf8_lossy(&text);
        let term =
            text.lines().find(|line| line.starts_with("icefield_raft_term")).and_then(|line| line.rsplit(' ').next());
        Ok((at, term.ok_or("the server reports no Raft term")?.parse::<f64>()? as u64))
    }
}
