use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use serde::{Deserialize, Serialize};

use super::leader_contact::LeaderContact;
use super::types::{Raft, Snapshot, SnapshotMeta, TypeConfig, Vote};
use crate::disk_space::DiskFull;

/// A kind of message from one server to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rpc {
    /// Appends entries to the receiver's log. Without entries, it is the leader's heartbeat.
    Append,
    /// Asks if the receiver would vote for the sender, before the sender raises its term.
    PreVote,
    /// Requests the receiver's vote in an election.
    Vote,
    /// Transfers leadership from a leader that was removed from the group.
    TransferLeader,
    /// Replaces the receiver's state with a snapshot.
    Snapshot,
    /// Probes the receiver's health.
    Alive,
    /// Tells the receiver that it is no longer a member of the group.
    Removed,
}

impl Rpc {
    /// All kinds of messages.
    pub const ALL: [Self; 7] =
        [Self::Append, Self::PreVote, Self::Vote, Self::TransferLeader, Self::Snapshot, Self::Alive, Self::Removed];

    /// Returns the HTTP path that the message is sent to.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Append => "/raft/append",
            Self::PreVote => "/raft/pre-vote",
            Self::Vote => "/raft/vote",
            Self::TransferLeader => "/raft/transfer-leader",
            Self::Snapshot => "/raft/snapshot",
            Self::Alive => "/raft/alive",
            Self::Removed => "/raft/leave",
        }
    }
}

/// The header with the group's name; see [`super::Group::group_name`].
pub const GROUP_HEADER: &str = "icefield-group";
/// The header with the name of the server that the message is for.
pub const TO_HEADER: &str = "icefield-to";

/// The reason why a server rejects another server's message.
#[derive(Debug, thiserror::Error)]
pub enum RpcError {
    /// The message is for another server or another group.
    #[error("the message is for another server or Raft group; check the addresses that the servers were started with")]
    Misdirected,
    /// The message cannot be parsed.
    #[error("malformed or incompatible Raft message: {0}")]
    Malformed(String),
    /// This server's disk is nearly full.
    #[error(transparent)]
    Full(#[from] DiskFull),
    /// This server's Raft has stopped.
    #[error("this server has stopped: {0}")]
    Stopped(String),
}

/// The first line of a message with a snapshot. The snapshot follows it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SnapshotHead {
    pub(super) vote: Vote,
    pub(super) meta: SnapshotMeta,
}

/// Processes another server's message and returns the response.
pub(super) async fn handle_rpc(
    raft: &Raft,
    contact: &LeaderContact,
    rpc: Rpc,
    body: Bytes,
) -> Result<Vec<u8>, RpcError> {
    match rpc {
        Rpc::Append => {
            let request: AppendEntriesRequest<TypeConfig> = read(&body)?;
            contact.note(raft, &request.vote);
            let result = raft.append_entries(request).await;
            write(result.map(|result| -> StreamAppendResult<TypeConfig> { result.map_err(Into::into) }))
        }
        Rpc::PreVote => write(raft.pre_vote(read(&body)?).await),
        Rpc::Vote => write(raft.vote(read(&body)?).await),
        Rpc::TransferLeader => write(raft.handle_transfer_leader(read(&body)?).await),
        Rpc::Snapshot => {
            let line = body.iter().position(|byte| *byte == b'\n');
            let line = line.ok_or_else(|| RpcError::Malformed("missing header line".into()))?;
            let SnapshotHead { vote, meta } = read(&body[..line])?;
            contact.note(raft, &vote);
            let snapshot = Snapshot { meta, snapshot: body.slice(line + 1..) };
            write(raft.install_full_snapshot(vote, snapshot).await)
        }
        Rpc::Alive | Rpc::Removed => write(Ok::<_, RpcError>(())),
    }
}

fn read<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, RpcError> {
    serde_json::from_slice(body).map_err(|error| RpcError::Malformed(error.to_string()))
}

fn write<E: std::error::Error>(result: Result<impl Serialize, E>) -> Result<Vec<u8>, RpcError> {
    let response = result.map_err(|error| RpcError::Stopped(error.to_string()))?;
    serde_json::to_vec(&response).map_err(|error| RpcError::Stopped(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use icefield_api::NodeAction;
    use icefield_cluster::Command;
    use icefield_cluster::state::Proposal;
    use icefield_spec::{Name, Timestamp};
    use openraft::EntryPayload;
    use openraft::raft::VoteRequest;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;
    use crate::types::{Batch, Entry, log_id};

    /// The first line of a snapshot message, a vote request and a message with an entry, as servers send them.
    static MESSAGES: LazyLock<[Vec<u8>; 3]> = LazyLock::new(|| {
        let last = || log_id(3, 1, 7);
        let vote = || Vote::new_committed(3, 1);
        let command =
            Command::Node { at: Timestamp::from_millis(1), node: Name::new("n1").unwrap(), action: NodeAction::Drain };
        let command = serde_json::to_string(&Proposal::from(command)).unwrap();
        let payload = EntryPayload::Normal(Batch::of([command.as_str()]).unwrap());
        let append = AppendEntriesRequest::<TypeConfig> {
            vote: vote(),
            prev_log_id: None,
            entries: vec![Entry { log_id: last(), payload }],
            leader_commit: Some(last()),
        };
        [
            serde_json::to_vec(&SnapshotHead { vote: vote(), meta: SnapshotMeta::default() }).unwrap(),
            serde_json::to_vec(&VoteRequest::<TypeConfig>::new(vote(), Some(last()))).unwrap(),
            serde_json::to_vec(&append).unwrap(),
        ]
    });

    /// Returns true if `body` can be parsed like the message at index `which` of [`MESSAGES`], including its commands.
    fn is_read(which: usize, body: &[u8]) -> bool {
        match which {
            0 => read::<SnapshotHead>(body).is_ok(),
            1 => read::<VoteRequest<TypeConfig>>(body).is_ok(),
            _ => read::<AppendEntriesRequest<TypeConfig>>(body).is_ok_and(|request| {
                request.entries.iter().all(|entry| match &entry.payload {
                    EntryPayload::Normal(batch) => batch.commands().is_ok(),
                    EntryPayload::Blank | EntryPayload::Membership(_) => true,
                })
            }),
        }
    }

    #[test]
    fn whole_messages_are_read_and_others_rejected() {
        for (which, body) in MESSAGES.iter().enumerate() {
            assert!(is_read(which, body), "{}", String::from_utf8_lossy(body));
            assert!((0..body.len()).all(|length| !is_read(which, &body[..length])), "{which}");
        }
    }

    proptest! {
        #[test]
        fn a_damaged_message_is_no_panic(
            which in 0..3_usize,
            changes in prop::collection::vec((any::<Index>(), prop::sample::select(b"0919e.-+\"\\{}[],:nu\x00\xff".to_vec())), 1..5),
        ) {
            let mut body = MESSAGES[which].clone();
            for (at, byte) in changes {
                let at = at.index(body.len());
                body[at] = byte;
            }
            is_read(which, &body);
        }
    }
}
