use std::sync::Arc;
use std::time::Duration;

use icefield_backoff::Backoff;
use icefield_client::{DiscoveryResult, ServerDiscovery, ServerList};
use icefield_raft::{Group, Leader, MemberInfo};
use tokio::time::timeout;

use super::{PeerReports, key};

/// Peer discovery, which runs while this server has no contact with a leader, or is a leader without a quorum.
///
/// A server that was offline has a stale membership. The current leader may have joined since or have another key. This server may even
/// have been removed, which a partitioned leader is never told. So it queries its known peers for the current list.
pub struct Search<A> {
    /// This server's Raft handle.
    pub group: Arc<Group>,
    /// The transport for querying other servers.
    pub others: A,
    /// The URLs of servers that the user has named. They are asked if none of the known ones responds, and while this server joins.
    pub named: Vec<String>,
    /// Receives the servers that are found.
    pub peer_reports: Arc<PeerReports>,
}

impl<A: ServerDiscovery> Search<A> {
    /// The time without a leader after which the others are asked. A normal election takes less.
    const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(1);
    /// The maximum backoff between discovery rounds.
    const BACKOFF: Backoff = Backoff::new(Self::LEADERLESS_TIMEOUT, Duration::from_secs(30));

    /// Runs peer discovery whenever this server is isolated, until cancelled.
    #[tracing::instrument(name = "peer_discovery", skip_all)]
    pub async fn run(self) {
        let mut leader = self.group.leader();
        let mut retries = 0;
        let mut was_in_group = false;
        loop {
            was_in_group |= self.group.is_member();
            match timeout(Self::BACKOFF.exact_delay(retries), leader.changed()).await {
                Ok(Ok(())) => {
                    self.peer_reports.set_unreachable(Vec::new());
                    retries = 0;
                }
                Ok(Err(_)) => return,
                Err(_) if self.is_isolated() => {
                    self.query_known(was_in_group).await;
                    if !was_in_group {
                        self.query_configured().await;
                    }
                    retries += 1;
                }
                Err(_) => retries = 0,
            }
        }
    }

    /// Returns true if there is no leader, or if this server is the leader and a quorum has not answered it for a while.
    fn is_isolated(&self) -> bool {
        match *self.group.leader().borrow() {
            Leader::Unknown => true,
            Leader::Me(_) => self.group.since_quorum_ack().is_none_or(|ago| ago >= Self::LEADERLESS_TIMEOUT),
            Leader::Other(_) => false,
        }
    }

    /// Asks the others for the list of servers. `was_in_group` distinguishes a removed server from one that has just
    /// joined: neither is in its own list.
    async fn query_known(&self, was_in_group: bool) {
        let member_infos = self.group.member_infos();
        let is_recorded_member = self.group.is_member();
        let others = member_infos.iter().filter(|info| info.member.name != self.group.name());
        let known: Vec<String> = others.clone().map(|info| info.member.api.clone()).collect();
        let own_change = *self.group.members().borrow();
        let DiscoveryResult { has_quorum, servers, as_of, responders, .. } = match self.query_twice(known).await {
            Ok(result) => result,
            Err(error) => {
                tracing::warn!(%error, "no leader, and this server does not trust a quorum of its known peers");
                return;
            }
        };
        let is_missed = |info: &&MemberInfo| !has_quorum && !responders.contains(&info.member.api);
        self.peer_reports.set_unreachable(others.filter(is_missed).map(|info| info.member.name.clone()).collect());
        if servers.is_empty() {
            return;
        }
        let own = key(&*self.group.state().await, self.group.name());
        let is_member = servers.iter().any(|server| server.name == self.group.name() && server.key == own);
        let is_news = as_of > own_change;
        let was_member = if is_recorded_member { is_news } else { was_in_group };
        if has_quorum && was_member && !is_member {
            self.group.leave();
        } else if is_news {
            tracing::info!(servers = responders.join(" "), "discovered a change in cluster membership");
            self.peer_reports.record(as_of, servers);
        }
    }

    /// Asks the servers that the user has named. A server that joins reads the log from its beginning, so those that it
    /// knows may be long gone, and their addresses may belong to servers that know as little as it does.
    async fn query_configured(&self) {
        // An installed server is given `--join` only at its first start, and may restart before it has caught up.
        let urls = if self.named.is_empty() { self.group.join_urls() } else { &self.named };
        let own_change = *self.group.members().borrow();
        if let Ok(DiscoveryResult { servers, as_of, .. }) = DiscoveryResult::of(self, urls, &[]).await
            && as_of > own_change.max(self.peer_reports.as_of())
        {
            self.peer_reports.record(as_of, servers);
        }
    }

    /// Asks the servers with the URLs `known`, and then also the new ones that their responses name.
    async fn query_twice(&self, mut known: Vec<String>) -> Result<DiscoveryResult, A::Error> {
        let result = DiscoveryResult::of(self, &known, &self.named).await?;
        let count = known.len();
        if result.has_quorum {
            // Some of this majority may lag behind, too. Then only the new servers can complete a majority for the current list.
            let own = result.servers.iter().find(|server| server.name == self.group.name()).map(|server| &server.url);
            let new: Vec<&String> =
                result.mentioned.iter().filter(|url| !known.contains(url) && Some(*url) != own).collect();
            if new.is_empty() || result.as_of > *self.group.members().borrow() {
                return Ok(result);
            }
            known.extend(new.into_iter().cloned());
            return DiscoveryResult::of_some(self, &known, count, &[]).await;
        }
        let others = result.servers.iter().filter(|server| server.name != self.group.name());
        let new: Vec<String> = others.map(|server| server.url.clone()).filter(|url| !known.contains(url)).collect();
        if new.is_empty() {
            return Ok(result);
        }
        known.extend(new);
        DiscoveryResult::of(self, &known, &[]).await
    }
}

impl<A: ServerDiscovery> ServerDiscovery for Search<A> {
    type Error = A::Error;

    /// Omits this server's own response. It receives its own query if it has taken over the address of a known peer.
    async fn query(&self, servers: &[String], max: usize) -> Result<Vec<ServerList>, A::Error> {
        let mut responses = self.others.query(servers, max).await?;
        responses.retain(|response| response.name != self.group.name());
        Ok(responses)
    }
}
