use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Display;

use icefield_api::{KnownServer, LogIndex};
use icefield_pki::{Identity, Revocations};
use icefield_spec::Timestamp;

/// One server's list of the cluster's servers.
#[derive(Debug, Clone, Default)]
pub struct ServerList {
    /// The URL at which the server was asked.
    pub from: String,
    /// The server's name, from its certificate.
    pub name: String,
    /// The cluster's servers, by name.
    pub servers: Vec<KnownServer>,
    /// The log index of the last change of servers that this list includes.
    pub as_of: LogIndex,
    /// The certificates that the server considers revoked.
    pub revoked: Revocations,
}

/// A transport for querying servers about the cluster's membership: HTTP, or a simulated network.
pub trait ServerDiscovery: Sync {
    /// The error if no response can be trusted.
    type Error: Display;

    /// Queries `servers` (URLs) and returns the responses that arrive in time, fastest first. May return early once `quorum` have responded
    /// with no new information.
    fn query(
        &self,
        servers: &[String],
        quorum: usize,
    ) -> impl Future<Output = Result<Vec<ServerList>, Self::Error>> + Send;
}

/// The membership of a cluster, combined from its servers' responses.
#[derive(Debug)]
pub struct DiscoveryResult {
    /// The URLs of the servers that have responded, the fastest first.
    pub responders: Vec<String>,
    /// True if a quorum responded: either of the known servers, or of one member list that they all reported.
    pub has_quorum: bool,
    /// The member list that the quorum agrees on; without a quorum, the servers listed in every response.
    pub servers: Vec<KnownServer>,
    /// The log index of the last change of servers that `servers` includes.
    pub as_of: LogIndex,
    /// The URLs of the servers that any response names. A rogue server may have made them up.
    pub mentioned: BTreeSet<String>,
    /// The quorum size.
    quorum: usize,
    /// The revoked certificates, from each response.
    revoked: Vec<Revocations>,
}

impl DiscoveryResult {
    /// Asks all servers that a machine knows. `named` are the URLs that its user gave. They are asked if no servers are `known`, or if none
    /// of the known ones responds.
    ///
    /// # Errors
    /// No response can be trusted.
    pub async fn of_all<A: ServerDiscovery>(
        transport: &A,
        known: &[KnownServer],
        named: &[String],
    ) -> Result<Self, A::Error> {
        let urls = if known.is_empty() { named.to_vec() } else { KnownServer::urls(known, &[]) };
        // A server may be known at several addresses.
        let names: BTreeSet<&str> = known.iter().map(|server| &*server.name).collect();
        let count = if known.is_empty() { urls.len() } else { names.len() };
        Self::of_some(transport, &urls, count, named).await
    }

    /// Asks the servers with the URLs `known`, or `others` if none of those responds.
    ///
    /// # Errors
    /// No response can be trusted.
    pub async fn of<A: ServerDiscovery>(transport: &A, known: &[String], others: &[String]) -> Result<Self, A::Error> {
        Self::of_some(transport, known, known.len(), others).await
    }

    /// Asks the servers with the URLs `known`, or `others` if none of those responds. A majority of `count` servers is enough.
    ///
    /// # Errors
    /// No response can be trusted.
    pub async fn of_some<A: ServerDiscovery>(
        transport: &A,
        known: &[String],
        count: usize,
        others: &[String],
    ) -> Result<Self, A::Error> {
        let quorum = count / 2 + 1;
        let responses = first_per_server(transport.query(known, quorum).await?);
        if responses.is_empty() {
            let others: Vec<String> = others.iter().filter(|url| !known.contains(url)).cloned().collect();
            return Ok(Self::count(first_per_server(transport.query(&others, others.len()).await?), quorum));
        }
        // Most of the known servers may have been replaced since, or never have existed: a rogue server may have named them. They never
        // answer, so a majority of the current servers is enough.
        match confirmed(&responses) {
            Some((servers, own_majority)) if responses.len() < quorum => {
                let responders = responses.iter().map(|response| response.from.clone()).collect();
                let agreeing = responses.into_iter().filter(|response| response.servers == servers).collect();
                Ok(Self { responders, ..Self::count(agreeing, own_majority) })
            }
            _ => Ok(Self::count(responses, quorum)),
        }
    }

    fn count(responses: Vec<ServerList>, quorum: usize) -> Self {
        let has_quorum = responses.len() >= quorum;
        let needed = if has_quorum { quorum } else { responses.len().max(1) };
        let lists: Vec<&[KnownServer]> = responses.iter().map(|response| usable(&response.servers)).collect();
        let servers = listed_by_quorum(&lists, needed);
        let mentioned = lists.iter().copied().flatten().map(|server| server.url.clone()).collect();
        let mut changes: Vec<LogIndex> = responses.iter().map(|response| response.as_of).collect();
        changes.sort_by_key(|change| Reverse(*change));
        let as_of = changes.get(needed - 1).copied().unwrap_or_default();
        let (responders, revoked) = responses.into_iter().map(|response| (response.from, response.revoked)).unzip();
        Self { responders, has_quorum, servers, as_of, mentioned, quorum, revoked }
    }

    /// Returns the servers to remember from now on. `known` are those remembered so far.
    ///
    /// If fewer than a quorum have responded, no server is forgotten. But servers that all responses name are added, so that a machine that
    /// was away while most servers were replaced still finds the cluster.
    pub fn updated_servers(&self, known: &[KnownServer]) -> Vec<KnownServer> {
        let servers = if self.has_quorum { self.servers.clone() } else { merge_servers(known, &self.servers) };
        // An empty list would leave no server to ask.
        if servers.is_empty() { known.to_vec() } else { servers }
    }

    /// Returns the revoked certificates to reject from now on. `known` are those rejected so far. They change only if enough servers have
    /// responded.
    pub(super) fn updated_revocations(&self, known: &Revocations) -> Revocations {
        if self.has_quorum { agreed_revocations(known, &self.revoked, self.quorum) } else { known.clone() }
    }
}

/// Returns the URLs of `named` that at least `quorum` of the `responses` list, or at which a listed server has responded.
pub(super) fn member_urls(responses: Vec<ServerList>, named: &[String], quorum: usize) -> Vec<String> {
    let responses = first_per_server(responses);
    let lists: Vec<&[KnownServer]> = responses.iter().map(|response| usable(&response.servers)).collect();
    let members = listed_by_quorum(&lists, quorum);
    let is_member = |url: &&String| {
        let name = responses.iter().find(|response| response.from == **url).map(|response| &response.name);
        members.iter().any(|member| member.url == **url || Some(&member.name) == name)
    };
    named.iter().filter(is_member).cloned().collect()
}

/// Keeps only the first response of each server. A rogue server could name many URLs and answer at all of them.
fn first_per_server(mut responses: Vec<ServerList>) -> Vec<ServerList> {
    let mut names = BTreeSet::new();
    responses.retain(|response| names.insert(response.name.clone()));
    responses
}

/// Returns the newest list that a majority of the servers on it answer with, and the size of that majority. It is at
/// least two, because a single server could name only itself.
fn confirmed(responses: &[ServerList]) -> Option<(Vec<KnownServer>, usize)> {
    let is_confirmed = |list: &&ServerList| {
        let is_member = |response: &&ServerList| list.servers.iter().any(|server| server.name == response.name);
        let agreeing = responses.iter().filter(|response| response.servers == list.servers);
        agreeing.filter(is_member).count() >= quorum_size(&list.servers)
    };
    let list = responses.iter().filter(is_confirmed).max_by_key(|list| list.as_of)?;
    Some((list.servers.clone(), quorum_size(&list.servers)))
}

/// Returns the quorum size for the member list `servers`.
fn quorum_size(servers: &[KnownServer]) -> usize {
    (servers.len() / 2 + 1).max(2)
}

/// Limits a server's list to the longest plausible length, because a rogue server may send any.
fn usable(servers: &[KnownServer]) -> &[KnownServer] {
    &servers[..servers.len().min(KnownServer::MAX_COUNT)]
}

/// Returns the servers that at least `quorum` of `lists` contain, by name.
fn listed_by_quorum(lists: &[&[KnownServer]], quorum: usize) -> Vec<KnownServer> {
    let votes = |server: &KnownServer| lists.iter().filter(|list| list.contains(server)).count();
    let mut listed_by_quorum: Vec<KnownServer> =
        lists.iter().copied().flatten().filter(|server| votes(server) >= quorum).cloned().collect();
    listed_by_quorum.sort();
    listed_by_quorum.dedup();
    listed_by_quorum
}

/// Returns the `known` servers, followed by the newly `reported` addresses. A known address is never replaced or displaced: a rogue server
/// could report many servers, and wrong addresses for real ones.
fn merge_servers(known: &[KnownServer], reported: &[KnownServer]) -> Vec<KnownServer> {
    let is_known = |reported: &&KnownServer| {
        known.iter().any(|known| (&known.name, &known.url) == (&reported.name, &reported.url))
    };
    let new = reported.iter().filter(|reported| !is_known(reported));
    let mut merge_servers: Vec<KnownServer> = known.iter().chain(new).take(KnownServer::MAX_COUNT).cloned().collect();
    merge_servers.sort();
    merge_servers
}

/// Returns the list `known` with its servers replaced by those that at least `quorum` of `lists` contain. Its nodes stay as they are.
fn agreed_revocations(known: &Revocations, lists: &[Revocations], quorum: usize) -> Revocations {
    let mut agreed_revocations = known.without(|identity| matches!(identity, Identity::Server(_)));
    for identity in lists.iter().flat_map(|list| list.servers().map(|(identity, _)| identity)) {
        let mut times: Vec<Timestamp> = lists.iter().filter_map(|list| list.last(identity)).collect();
        times.sort_by_key(|time| Reverse(*time));
        // This is the latest time that at least `quorum` of the lists reach.
        if let Some(last) = times.get(quorum - 1) {
            agreed_revocations.revoke(identity.clone(), *last);
        }
    }
    agreed_revocations
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    fn list(entries: &[(&str, u64)]) -> Revocations {
        let mut list = Revocations::default();
        for (identity, last) in entries {
            list.revoke(identity.parse().unwrap(), Timestamp::from_millis(*last));
        }
        list
    }

    fn servers(names: &[&str]) -> Vec<KnownServer> {
        let server = |name: &&str| {
            // "s1" is at its first address, "s1'" has moved.
            let moved = name.ends_with('\'');
            let name = name.trim_end_matches('\'');
            KnownServer { name: name.into(), url: format!("https://{name}:{}", 7700 + u16::from(moved)), key: None }
        };
        names.iter().map(server).collect()
    }

    #[test]
    fn servers_are_those_that_most_name() {
        let [old, new, false_one] =
            [servers(&["s1", "s2", "s3"]), servers(&["s1'", "s2", "s4"]), servers(&["s3", "s9"])];
        assert_eq!(listed_by_quorum(&[&new, &new, &old], 2), new);
        assert_eq!(listed_by_quorum(&[&false_one, &new, &new], 2), new);
        assert_eq!(listed_by_quorum(&[&new, &old], 2), servers(&["s2"]));
        assert_eq!(listed_by_quorum(&[&new], 1), new, "who knows one server believes it");
    }

    fn answer(name: &str, list: &[KnownServer], as_of: u64) -> ServerList {
        let from = format!("https://{name}:7700");
        let name = name.to_owned();
        ServerList { from, name, servers: list.to_vec(), as_of: LogIndex::new(as_of), ..ServerList::default() }
    }

    #[test]
    fn servers_that_agree_count_for_themselves_if_most_of_them_answer() {
        let [old, new] = [servers(&["s1", "s2", "s3"]), servers(&["s3", "s4", "s5"])];
        let [s1, s2] = ["s1", "s2"].map(|name| answer(name, &old, 1));
        let [s3, s4] = ["s3", "s4"].map(|name| answer(name, &new, 2));
        let confirmed = |responses: &[&ServerList]| {
            super::confirmed(&responses.iter().copied().cloned().collect::<Vec<_>>()).map(|(list, _)| list)
        };
        assert_eq!(confirmed(&[&s3, &s4]), Some(new.clone()));
        assert_eq!(confirmed(&[&s3]), None, "one is too few");
        assert_eq!(confirmed(&[&s3, &answer("s1", &new, 2)]), None, "s1 is none of them");
        assert_eq!(confirmed(&[&s3, &s1, &s4]), Some(new.clone()), "s1 is alone with its list");
        assert_eq!(confirmed(&[&s1, &s2, &s3, &s4]), Some(new), "the newer list counts");
        assert_eq!(confirmed(&[&answer("s9", &servers(&["s9"]), 9)]), None, "it names itself");
    }

    /// A rogue server that answers at every URL.
    struct RogueServer(Vec<KnownServer>);

    impl ServerDiscovery for RogueServer {
        type Error = Infallible;

        async fn query(&self, servers: &[String], _: usize) -> Result<Vec<ServerList>, Infallible> {
            let response = |url: &String| ServerList {
                from: url.clone(),
                name: "s3".into(),
                servers: self.0.clone(),
                ..ServerList::default()
            };
            Ok(servers.iter().map(response).collect())
        }
    }

    #[tokio::test]
    async fn a_server_that_answers_at_several_urls_counts_once() {
        let rogue_server = RogueServer(servers(&["s3", "s8", "s9"]));
        let mut known = servers(&["s1", "s2", "s3"]);
        // From the second time on, it is also asked at the URLs of s8 and s9.
        for _ in 0..3 {
            let Ok(result) = DiscoveryResult::of_all(&rogue_server, &known, &[]).await;
            assert!(!result.has_quorum);
            known = result.updated_servers(&known);
            assert_eq!(known, servers(&["s1", "s2", "s3", "s8", "s9"]));
        }
    }

    /// Fake servers that respond at their original address. All others are down.
    struct FakeServers(Vec<ServerList>);

    impl ServerDiscovery for FakeServers {
        type Error = Infallible;

        async fn query(&self, servers: &[String], _: usize) -> Result<Vec<ServerList>, Infallible> {
            Ok(self.0.iter().filter(|response| servers.contains(&response.from)).cloned().collect())
        }
    }

    #[tokio::test]
    async fn a_false_server_that_was_alone_for_a_while_does_no_lasting_harm() {
        let truth = servers(&["s1", "s2", "s3"]);
        let mut known = truth.clone();
        let many: Vec<String> = (0..100).map(|number| format!("t{number}")).collect();
        let many: Vec<&str> = ["s1'", "s2'"].into_iter().chain(many.iter().map(String::as_str)).collect();
        let false_one = answer("s3", &servers(&many), u64::MAX);
        for _ in 0..3 {
            let Ok(result) = DiscoveryResult::of_all(&FakeServers(vec![false_one.clone()]), &known, &[]).await;
            known = result.updated_servers(&known);
            assert!(!result.has_quorum);
        }
        assert_eq!(known.len(), KnownServer::MAX_COUNT);

        let removed = list(&[("server/s3", 5)]);
        let honest = |name| ServerList { revoked: removed.clone(), ..answer(name, &servers(&["s1", "s2"]), 9) };
        let all = FakeServers(vec![false_one, honest("s1"), honest("s2")]);
        let Ok(result) = DiscoveryResult::of_all(&all, &known, &[]).await;
        assert_eq!(result.updated_servers(&known), servers(&["s1", "s2"]));
        assert_eq!(result.updated_revocations(&Revocations::default()), removed);
    }

    #[test]
    fn without_a_quorum_servers_are_added_but_never_forgotten() {
        let known = servers(&["s1", "s2", "s3"]);
        assert_eq!(merge_servers(&known, &[]), known);
        assert_eq!(
            merge_servers(&known, &servers(&["s3'", "s4", "s5"])),
            servers(&["s1", "s2", "s3", "s3'", "s4", "s5"])
        );
        let many: Vec<String> = (0..100).map(|number| format!("t{number}")).collect();
        let many = servers(&many.iter().map(String::as_str).collect::<Vec<_>>());
        let learned = merge_servers(&known, usable(&many));
        assert_eq!(learned.len(), KnownServer::MAX_COUNT);
        assert!(known.iter().all(|server| learned.contains(server)), "{learned:?}");
    }

    #[test]
    fn a_removed_server_cannot_have_the_others_refused() {
        let removed = list(&[("server/s3", 5)]);
        let of_a_thief = list(&[("server/s1", 9), ("server/s2", 9)]);
        let node = list(&[("node/n1", 3)]);
        let all = [removed.clone(), of_a_thief.clone(), removed.clone()];
        assert_eq!(agreed_revocations(&node, &all, 2), list(&[("node/n1", 3), ("server/s3", 5)]));
        assert_eq!(agreed_revocations(&of_a_thief, &all, 2), removed, "what it has told before is forgotten");
        assert_eq!(agreed_revocations(&node, &[removed, of_a_thief], 2), node);
    }

    #[test]
    fn a_server_that_joined_again_is_not_refused_by_the_word_of_one() {
        let lists = [list(&[("server/s2", 5)]), list(&[("server/s2", u64::MAX)]), list(&[("server/s2", 5)])];
        assert_eq!(agreed_revocations(&Revocations::default(), &lists, 2), list(&[("server/s2", 5)]));
    }
}
