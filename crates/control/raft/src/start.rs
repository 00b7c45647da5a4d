use super::members::InitialMembers;
use super::timings::Timings;
use super::types::Raft;

/// The bootstrap mode of a server. One that already has data resumes in its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// The server forms a new group with these servers, of which it is one. Each of them is started with the same list.
    /// If the server already is in the group, the list says at which URLs the others are reached now.
    Form(InitialMembers),
    /// The server joins an existing group, with a Raft ID assigned by its leader.
    Join {
        /// The server's Raft ID.
        number: u64,
        /// The group's name.
        group: String,
        /// The URLs of the servers that it has asked to join.
        urls: Vec<String>,
    },
    /// The server continues in its group. It must already be in one.
    Resume,
}

/// Forms the group. The first server does so at once, the others only if it has not done so after a while.
pub(super) async fn form(raft: Raft, founders: InitialMembers, number: u64, timings: Timings) {
    if number > 1 {
        tokio::time::sleep((timings.lease + timings.election) * 3).await;
        if !matches!(raft.is_initialized().await, Ok(false)) {
            return;
        }
    }
    if let Err(error) = raft.initialize(founders.numbered()).await {
        tracing::debug!(%error, "the Raft group is already initialized");
    }
}
