use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use icefield_api::ServerHealth;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};

use super::group::Group;
use super::members::Member;
use super::rpc::Rpc;
use super::transport::Message;

/// The maximum number of servers in a group: more make it slower and no safer.
const MAX_SERVERS: usize = 7;

/// The timeout of a liveness probe.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A member of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    /// The server's Raft ID. IDs are never reused.
    pub number: u64,
    /// The server's name and URL.
    pub member: Member,
    /// True for a voter, false for a learner that is still catching up.
    pub is_voter: bool,
}

/// An error from a membership change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This server is not the leader.
    #[error("not the leader")]
    NotLeader,
    /// Another membership change is still in progress.
    #[error("a membership change is in progress; try again in a moment")]
    InProgress,
    /// There already is a server of this name; the second value is its URL.
    #[error(
        "server {0} already exists at {1}; choose another name, or remove it first (`icefield cluster member remove {0}`)"
    )]
    NameTaken(String, String),
    /// There is no server of this name.
    #[error("server {name:?} not found; the servers are {}", servers.join(", "))]
    Unknown {
        /// The unknown name.
        name: String,
        /// The names of the group's servers.
        servers: Vec<String>,
    },
    /// The group has the maximum number of servers.
    #[error("the group has {0} servers, and more than {MAX_SERVERS} make it slower and no safer; remove one first")]
    TooMany(usize),
    /// The server is the last voter.
    #[error("{0} is the only voter; join another server before you remove it")]
    Last(String),
    /// Too few of the remaining servers are reachable to form a quorum.
    #[error("the remaining servers would have no quorum: only {} of the {needed} needed respond ({}); start the others first, or use \
     --force if they are permanently gone", alive.len(), alive.join(", "))]
    NoQuorum {
        /// The names of the reachable servers.
        alive: Vec<String>,
        /// The quorum size.
        needed: usize,
    },
    /// The change could not be committed.
    #[error("cannot commit the membership change: {0}")]
    Failed(String),
}

impl Group {
    /// Returns the servers of the group with their current URLs, sorted by name.
    pub fn member_infos(&self) -> Vec<MemberInfo> {
        let mut member_infos = self.recorded_members();
        member_infos.iter_mut().for_each(|info| info.member = self.addresses.of(&info.member));
        member_infos
    }

    /// Returns true if this server is a member, as far as it knows. It compares Raft IDs, because a joining server replays the whole log,
    /// in which a removed server may have had the same name.
    pub fn is_member(&self) -> bool {
        self.recorded_members().iter().any(|info| info.number == self.number())
    }

    /// Returns the servers with the URLs in the group's membership, ignoring the URLs that this server was started
    /// with.
    fn recorded_members(&self) -> Vec<MemberInfo> {
        let metrics = self.raft.metrics();
        let membership = Arc::clone(&metrics.borrow_watched().membership_config);
        // During a change, both the old and the new voters must agree. Only a server that is in both sets counts as a
        // voter.
        let configs = membership.membership().get_joint_config();
        let info = |(number, member): (&u64, &Member)| MemberInfo {
            number: *number,
            member: member.clone(),
            is_voter: configs.iter().all(|voters| voters.contains(number)),
        };
        let mut member_infos: Vec<MemberInfo> = membership.nodes().map(info).collect();
        member_infos.sort_by(|a, b| a.member.name.cmp(&b.member.name));
        member_infos
    }

    /// Returns this server's URL in the group's membership, and true if that membership is committed; `None` if the
    /// server is not a member yet.
    pub fn recorded_address(&self) -> Option<(String, bool)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let change = &metrics.membership_config;
        let own = change.membership().get_node(&self.number())?;
        Some((own.api.clone(), metrics.last_applied >= *change.log_id()))
    }

    /// A dry run of [`Self::add`]. Returns the server's Raft ID if it is already a member.
    pub fn check_addition(&self, member: &Member) -> Result<Option<u64>, MembershipError> {
        let member_infos = self.member_infos();
        if let Some(info) = member_infos.iter().find(|info| info.member.name == member.name) {
            // A server that was added but stopped before it could store its number is retrying.
            if !info.is_voter && info.member == *member {
                return Ok(Some(info.number));
            }
            return Err(MembershipError::NameTaken(info.member.name.clone(), info.member.api.clone()));
        }
        if let Some(replaced) = &member.replaces {
            find(&member_infos, replaced)?;
        } else if member_infos.len() >= MAX_SERVERS {
            return Err(MembershipError::TooMany(member_infos.len()));
        }
        Ok(None)
    }

    /// Adds a server as a learner with the unused Raft ID `number`, and returns its actual ID. It is promoted to voter once it has caught
    /// up. Leader only.
    pub async fn add(&self, number: u64, member: Member) -> Result<u64, MembershipError> {
        if let Some(number) = self.check_addition(&member)? {
            return Ok(number);
        }
        self.change(ChangeMembers::AddNodes([(number, member)].into())).await?;
        Ok(number)
    }

    /// Fails unless the group has a server of this name.
    pub fn check_member(&self, name: &str) -> Result<(), MembershipError> {
        find(&self.member_infos(), name).map(drop)
    }

    /// Updates a server's URL in the membership.
    pub async fn relocate(&self, name: &str, api: &str) -> Result<(), MembershipError> {
        let member_infos = self.recorded_members();
        let info = find(&member_infos, name)?;
        if info.member.api == api {
            return Ok(());
        }
        let member = Member { api: api.into(), ..info.member.clone() };
        self.change(ChangeMembers::SetNodes([(info.number, member)].into())).await
    }

    /// A dry run of [`Self::remove`]. Returns the server's membership.
    pub async fn check_removal(&self, name: &str, force: bool) -> Result<MemberInfo, MembershipError> {
        let member_infos = self.member_infos();
        let info = find(&member_infos, name)?;
        if !info.is_voter {
            return Ok(info.clone());
        }
        let left: Vec<&MemberInfo> =
            member_infos.iter().filter(|other| other.is_voter && other.number != info.number).collect();
        if left.is_empty() {
            return Err(MembershipError::Last(name.into()));
        }
        if !force {
            let needed = left.len() / 2 + 1;
            let alive = self.alive(&left).await;
            if alive.len() < needed {
                return Err(MembershipError::NoQuorum { alive, needed });
            }
        }
        Ok(info.clone())
    }

    /// Removes a server. Unless `force` is true, this fails if the remaining reachable servers cannot form a quorum.
    pub async fn remove(&self, name: &str, force: bool) -> Result<(), MembershipError> {
        let info = self.check_removal(name, force).await?;
        if !info.is_voter {
            return self.change(ChangeMembers::RemoveNodes([info.number].into())).await;
        }
        self.change(ChangeMembers::RemoveVoters([info.number].into())).await?;
        if info.number != self.number() {
            // The removed server should know, if it is running. If the message is lost, the other servers still ignore
            // it.
            let message = Message {
                to: info.member.clone(),
                group: self.group_name().into(),
                rpc: Rpc::Removed,
                body: Vec::new(),
            };
            drop(self.transport.send_rpc(message, RESPONSE_TIMEOUT).await);
        }
        Ok(())
    }

    /// Returns the names of the reachable servers.
    pub async fn alive(&self, member_infos: &[&MemberInfo]) -> Vec<String> {
        let responses = self.probe_alive(member_infos).await;
        member_infos
            .iter()
            .zip(responses)
            .filter_map(|(info, response)| response.map(|_| info.member.name.clone()))
            .collect()
    }

    /// Probes the health of all members; `None` stands for an unreachable server.
    pub async fn probe_all(&self) -> Vec<(MemberInfo, Option<ServerHealth>)> {
        let member_infos = self.member_infos();
        let responses = self.probe_alive(&member_infos.iter().collect::<Vec<_>>()).await;
        member_infos.into_iter().zip(responses).collect()
    }

    /// Probes the health of servers; `None` stands for an unreachable one.
    async fn probe_alive(&self, member_infos: &[&MemberInfo]) -> Vec<Option<ServerHealth>> {
        let probe = |info: &&MemberInfo| {
            let message =
                Message { to: info.member.clone(), group: self.group_name().into(), rpc: Rpc::Alive, body: Vec::new() };
            let response = (info.number != self.number()).then(|| self.transport.send_rpc(message, RESPONSE_TIMEOUT));
            async move {
                match response {
                    Some(response) => serde_json::from_slice(&response.await.ok()?).ok(),
                    None => Some(self.presence()),
                }
            }
        };
        join_all(member_infos.iter().map(probe)).await
    }

    async fn change(&self, change: ChangeMembers<u64, Member>) -> Result<(), MembershipError> {
        /// The timeout for committing the change. Raft itself waits until it learns of another leader, which may never happen.
        const TIMEOUT: Duration = Duration::from_secs(30);
        let changed = tokio::time::timeout(TIMEOUT, self.raft.change_membership(change, false)).await;
        let silent =
            |_| MembershipError::Failed("no quorum; the change may still commit once quorum is restored".into());
        changed.map_err(silent)?.map(drop).map_err(|error| match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => MembershipError::NotLeader,
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            )) => MembershipError::InProgress,
            other => MembershipError::Failed(other.to_string()),
        })
    }
}

fn find<'a>(member_infos: &'a [MemberInfo], name: &str) -> Result<&'a MemberInfo, MembershipError> {
    let unknown = || {
        let servers = member_infos.iter().map(|info| info.member.name.clone()).collect();
        MembershipError::Unknown { name: name.into(), servers }
    };
    member_infos.iter().find(|info| info.member.name == name).ok_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use futures_util::future::{self, BoxFuture};
    use openraft::raft::AppendEntriesRequest;
    use openraft::{EntryPayload, Membership};

    use super::*;
    use crate::types::{Entry, Vote, log_id};
    use crate::{DirectoryDisk, GroupConfig, Start, Timings, Transport, TransportError};

    #[derive(Debug)]
    struct DisconnectedTransport;

    impl Transport for DisconnectedTransport {
        fn send_rpc(&self, _: Message, _: Duration) -> BoxFuture<'static, Result<Bytes, TransportError>> {
            Box::pin(future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_joining_server_does_not_take_the_seat_of_a_namesake_for_its_own() {
        let home = tempfile::tempdir().unwrap();
        let config = GroupConfig {
            name: "a".into(),
            start: Start::Join { number: 4, group: "g".into(), urls: Vec::new() },
            disk: Arc::new(DirectoryDisk::open(home.path().join("a")).unwrap()),
            transport: Arc::new(DisconnectedTransport),
            timings: Timings::default(),
        };
        let group = Group::start(config).await.unwrap();
        let founder = Membership::new(vec![[1].into()], BTreeMap::from([(1, Member::new("a", "a"))])).unwrap();
        let entries = vec![Entry { log_id: log_id(0, 0, 0), payload: EntryPayload::Membership(founder) }];
        let first =
            AppendEntriesRequest { vote: Vote::new_committed(2, 2), prev_log_id: None, entries, leader_commit: None };
        group.raft.append_entries(first).await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(group.member_infos().len(), 1);
        assert!(!group.is_member());
    }
}
