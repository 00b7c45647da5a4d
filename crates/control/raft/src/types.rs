use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use icefield_cluster::Applied;
use icefield_cluster::state::Proposal;
use openraft::async_runtime::WatchReceiver as _;
use openraft::vote::RaftLeaderId as _;
use openraft::{Instant as _, alias};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::members::Member;
use super::runtime::Runtime;
use crate::state_machine::Machine;

openraft::declare_raft_types!(
    /// The types that Raft is instantiated with.
    pub(super) TypeConfig:
        D = Batch,
        R = Vec<Applied>,
        NodeId = u64,
        Node = Member,
        AsyncRuntime = Runtime,
);

pub(super) type Entry = alias::EntryOf<TypeConfig>;
pub(super) type LogId = alias::LogIdOf<TypeConfig>;
pub(super) type Membership = alias::StoredMembershipOf<TypeConfig>;
pub(super) type Raft = openraft::Raft<TypeConfig, Machine>;
pub(super) type Snapshot = alias::SnapshotOf<TypeConfig, Bytes>;
pub(super) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(super) type Vote = alias::VoteOf<TypeConfig>;

/// Returns the ID of the entry that server `leader` wrote at `index` in `term`.
pub(super) fn log_id(term: u64, leader: u64, index: u64) -> LogId {
    LogId::new(alias::LeaderIdOf::<TypeConfig>::new(term, leader).to_committed(), index)
}

/// Returns the time since a quorum last acknowledged this server as its leader; `None` if it is not the leader, or none has yet.
pub(super) fn since_quorum_ack(raft: &Raft) -> Option<Duration> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    // The only voter is its own quorum, but openraft records an acknowledgement only when a follower responds.
    if metrics.state.is_leader() && metrics.membership_config.membership().voter_ids().eq([metrics.id]) {
        return Some(Duration::ZERO);
    }
    metrics.last_quorum_acked.map(|acked| acked.elapsed())
}

/// The commands in one log entry: all that were waiting when the entry was made.
///
/// They remain the JSON text that their proposer wrote until they are applied, so that neither the disk nor the network
/// has to parse them.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Batch(Arc<RawValue>);

impl Batch {
    /// Creates a batch of commands, each given as JSON text.
    pub(super) fn of<'a>(commands: impl IntoIterator<Item = &'a str>) -> Result<Self, serde_json::Error> {
        let mut text = String::from("[");
        for command in commands {
            if text.len() > 1 {
                text.push(',');
            }
            text.push_str(command);
        }
        text.push(']');
        Ok(Self(RawValue::from_string(text)?.into()))
    }

    /// Parses the commands.
    pub(super) fn commands(&self) -> Result<Vec<Proposal>, serde_json::Error> {
        serde_json::from_str(self.0.get())
    }

    /// Returns the length of the JSON text in bytes.
    pub(super) fn size(&self) -> usize {
        self.0.get().len()
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of commands", self.size())
    }
}
