//! The cluster's membership, for server discovery by agents, the CLI, and servers that were offline.
//!
//! The functions that contact other servers are passed in, so that a simulation can use its own network.

mod announce;
mod search;

use std::sync::Arc;

use icefield_api::{KnownServer, LogIndex};
use icefield_cluster::State;
use icefield_pki::{Identity, KeyPin};
use icefield_raft::Group;
use icefield_spec::{Name, Revision, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

pub use self::announce::announce_address;
pub use self::search::Search;

/// The cluster's servers, as this server knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// The servers, by name.
    pub servers: Vec<KnownServer>,
    /// The revision of `servers`.
    pub revision: Revision,
    /// The log index of the last change of members that the list includes.
    pub as_of: LogIndex,
}

impl Members {
    /// Returns the current list from `group`.
    pub async fn of(group: &Group) -> Self {
        let as_of = *group.members().borrow();
        let state = group.state().await;
        let member_infos = group.member_infos().into_iter();
        let server = |info: icefield_raft::MemberInfo| KnownServer {
            key: key(&state, &info.member.name),
            name: info.member.name,
            url: info.member.api,
        };
        let servers: Vec<KnownServer> = member_infos.map(server).collect();
        Self { revision: Revision::of(&servers), servers, as_of }
    }
}

/// Returns a server's public key, if it is recorded.
fn key(state: &State, server: &str) -> Option<KeyPin> {
    let identity = Identity::Server(Name::new(server).ok()?);
    state.trust.enrolled.get(&identity)?.keys.first().copied()
}

/// Keeps the membership list up to date. Returns when Raft shuts down.
pub(crate) async fn maintain(group: Arc<Group>, membership: watch::Sender<Option<Arc<Members>>>) {
    let mut members = group.members();
    let mut state = group.changes();
    loop {
        members.borrow_and_update();
        // Servers' keys are part of the state.
        state.borrow_and_update();
        let now = Members::of(&group).await;
        membership.send_if_modified(|before| {
            let changed = before.as_deref() != Some(&now);
            if changed {
                *before = Some(Arc::new(now));
            }
            changed
        });
        let changed = tokio::select! {
            changed = members.changed() => changed,
            changed = state.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// The responses that a server without a leader got from the other servers.
#[derive(Debug, Default)]
pub struct PeerReports(Mutex<PeerResponses>);

#[derive(Debug, Default)]
struct PeerResponses {
    /// The log index of the last change of members that `servers` includes.
    as_of: LogIndex,
    /// Servers that this one was told of and does not have in its own state yet, because it was away or has just joined.
    servers: Vec<KnownServer>,
    /// The names of the servers that did not respond, if fewer than a quorum did.
    unreachable: Vec<String>,
}

impl PeerReports {
    fn responses(&self) -> MutexGuard<'_, PeerResponses> {
        self.0.lock()
    }

    /// Stores the list of servers as of the change of members with this log index.
    fn record(&self, as_of: LogIndex, servers: Vec<KnownServer>) {
        let mut responses = self.responses();
        responses.as_of = as_of;
        responses.servers = servers;
    }

    /// Returns the log index of the change of members that the stored list includes.
    fn as_of(&self) -> LogIndex {
        self.responses().as_of
    }

    /// Stores which servers did not respond.
    fn set_unreachable(&self, unreachable: Vec<String>) {
        self.responses().unreachable = unreachable;
    }

    /// Returns the unreachable servers that may explain why there is no leader.
    pub(crate) fn unreachable(&self) -> Vec<String> {
        self.responses().unreachable.clone()
    }

    /// Returns true if `server`, whose certificate starts at `starts` and is for `key`, may send messages to this
    /// server's part of `group`.
    ///
    /// A server that has just joined knows no peers yet, so it accepts any server. A removed server is accepted while it is still a Raft
    /// member. A server is rejected if its name was reassigned, or if its key does not match the pinned one. A server that was offline
    /// trusts its peers about who has joined meanwhile.
    pub async fn accepts_peer(&self, group: &Group, server: &Name, starts: Timestamp, key: Option<KeyPin>) -> bool {
        let state = group.state().await;
        let identity = Identity::Server(server.clone());
        let is_admitted = key.is_some_and(|key| state.trust.admits(&identity, starts, key));
        let is_another = !is_admitted && state.trust.enrolled.contains_key(&identity);
        let member_infos = group.member_infos();
        let is_member = member_infos.iter().any(|info| info.member.name == server.as_str());
        (!is_another && (member_infos.is_empty() || is_member)) || self.has(group, server, key)
    }

    /// Returns true if the others have said that the server with this name and key is a member. Once `group` has
    /// applied that change itself, only its own state counts.
    fn has(&self, group: &Group, name: &Name, key: Option<KeyPin>) -> bool {
        let responses = self.responses();
        !group.has_applied(responses.as_of)
            && responses.servers.iter().any(|server| server.name == name.as_str() && server.key == key)
    }
}
