use std::path::Path;

use icefield_client::{Client, MetricsOf};

use crate::Failure;
use crate::processes::die_with_parent;
use crate::secured::SecureCluster;
use crate::server_group::SERVERS;

/// Three servers with TLS, set up as an operator would.
pub(super) struct SecureGroup {
    pub(super) cluster: SecureCluster,
    pub(super) addresses: Vec<String>,
    /// A client of all three, logged in as the first admin.
    pub(super) client: Client,
}

impl SecureGroup {
    /// Starts the servers, and waits until all are voters.
    pub(super) fn start(binary: &Path) -> Result<Self, Failure> {
        let mut cluster = SecureCluster::of(binary, None)?;
        SERVERS[1..].iter().for_each(|server| cluster.local.add_server_with(server, &[&die_with_parent()]));
        let client = cluster.client_of(SERVERS.map(|server| cluster.local.url(server)));
        Ok(Self { addresses: SERVERS.map(|server| cluster.local.address(server)).into(), cluster, client })
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        SERVERS.map(|server| self.cluster.local.pid(server)).into()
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
