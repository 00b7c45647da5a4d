use std::convert::Infallible;

use icefield_api::KnownServer;
use icefield_client::DiscoveryResult;
use icefield_spec::Revision;

use crate::requester::Requester;

/// The servers that an agent knows. The list is stored on its machine's disk.
#[derive(Debug, Clone)]
pub(crate) struct KnownServers {
    /// The URLs that the agent was started with.
    named: Vec<String>,
    /// The servers that it has learned of since.
    known: Vec<KnownServer>,
    /// The revision of the leader's list, from its last response.
    leader_revision: Option<Revision>,
}

impl KnownServers {
    /// Creates the known servers of an agent that is started with these URLs.
    pub(crate) fn new(named: Vec<String>) -> Self {
        Self { named, known: Vec::new(), leader_revision: None }
    }

    /// Returns the URLs of the servers to ask.
    pub(crate) fn urls(&self) -> Vec<String> {
        KnownServer::urls(&self.known, &self.named)
    }

    /// Records the revision of the leader's list.
    pub(crate) fn set_leader_revision(&mut self, revision: Revision) {
        self.leader_revision = Some(revision);
    }

    /// Returns true if the leader has another list than this one.
    pub(crate) fn are_outdated(&self) -> bool {
        self.leader_revision.is_some_and(|revision| revision != Revision::of(&self.known))
    }

    /// Asks all known servers for the list of servers. Returns those to remember.
    pub(crate) async fn ask(self, requester: &Requester) -> Vec<KnownServer> {
        let Ok::<_, Infallible>(findings) = DiscoveryResult::of_all(requester, &self.known, &self.named).await;
        findings.updated_servers(&self.known)
    }

    /// Replaces the remembered servers.
    pub(crate) fn remember(&mut self, servers: Vec<KnownServer>) {
        self.known = servers;
    }
}
