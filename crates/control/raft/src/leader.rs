use std::sync::Arc;

use icefield_api::LogIndex;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::watch;

use super::members::{Addresses, Member};
use super::types::Raft;

/// The group's leader, as far as this server knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Leader {
    /// There is no leader, or this server does not know it.
    Unknown,
    /// Another server is the leader.
    Other(Member),
    /// This server is the leader, in the given Raft term.
    Me(u64),
}

/// Publishes the leader and the last membership change until Raft stops. Another server does not count as
/// the leader while it `is_silent`.
pub(super) async fn watch_leader(
    raft: Raft,
    addresses: Arc<Addresses>,
    mut is_silent: watch::Receiver<bool>,
    leader: watch::Sender<Leader>,
    members: watch::Sender<LogIndex>,
) {
    let mut metrics = raft.server_metrics();
    loop {
        let now = {
            let is_silent = *is_silent.borrow_and_update();
            let metrics = metrics.borrow_and_update();
            let change = metrics.membership_config.log_id().map_or(0, |change| change.index);
            let change = LogIndex::new(change);
            members.send_if_modified(|known| std::mem::replace(known, change) != change);
            match (metrics.state, metrics.current_leader) {
                (ServerState::Leader, _) => Leader::Me(metrics.vote.leader_id().term),
                (_, Some(other)) if other != metrics.id && !is_silent => {
                    let member = metrics.membership_config.membership().get_node(&other);
                    member.map_or(Leader::Unknown, |member| Leader::Other(addresses.of(member)))
                }
                _ => Leader::Unknown,
            }
        };
        leader.send_if_modified(|before| {
            let changed = *before != now;
            *before = now;
            changed
        });
        let is_running = tokio::select! {
            biased;
            changed = metrics.changed() => changed.is_ok(),
            changed = is_silent.changed() => changed.is_ok(),
        };
        if !is_running {
            leader.send_replace(Leader::Unknown);
            return;
        }
    }
}
