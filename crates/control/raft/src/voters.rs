use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{ChangeMembers, ServerState};

use super::members::Member;
use super::types::{Raft, TypeConfig};
use crate::state_machine::Shared;

/// The maximum replication lag, in entries, at which a learner is promoted to voter.
const MAX_LAG: u64 = 64;

/// Returns the Raft IDs of all voters.
pub(super) fn voters(raft: &Raft) -> impl Iterator<Item = u64> + use<> {
    let metrics = raft.metrics();
    let membership = Arc::clone(&metrics.borrow_watched().membership_config);
    let voters: Vec<u64> = membership.membership().voter_ids().collect();
    voters.into_iter()
}

/// On the leader, promotes learners to voters once they have caught up and have the cluster key, and completes membership changes that an
/// earlier leader began. A leader without the cluster key could neither decrypt secrets nor issue certificates.
pub(super) async fn promote(raft: Raft, shared: Shared, every: Duration) {
    let mut metrics = raft.metrics();
    loop {
        let now = metrics.borrow_and_update().clone();
        let next = {
            let state = shared.get().await;
            NextStep::of(&now, |member| state.secrets.grants(&member.name))
        };
        match next {
            NextStep::Settled => {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
            NextStep::Wait => tokio::time::sleep(every).await,
            NextStep::Change(voters) => {
                if let Err(error) = raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), false).await {
                    tracing::debug!(%error, "cannot promote a learner to voter yet");
                    tokio::time::sleep(every).await;
                }
            }
        }
    }
}

/// The next membership change.
enum NextStep {
    /// There is nothing to do: there are no learners, or this server is not the leader.
    Settled,
    /// A learner still has to catch up.
    Wait,
    /// The new set of voters.
    Change(BTreeSet<u64>),
}

impl NextStep {
    fn of(metrics: &openraft::RaftMetrics<TypeConfig>, may_lead: impl Fn(&Member) -> bool) -> Self {
        let membership = metrics.membership_config.membership();
        let Some(replication) = metrics.replication.as_ref() else {
            return Self::Settled;
        };
        if metrics.state != ServerState::Leader {
            return Self::Settled;
        }
        // Only one change is made at a time. If one is in progress, its new voters are the last set in the list.
        if let [_, .., new] = membership.get_joint_config().as_slice() {
            return Self::Change(new.clone());
        }
        let mut voters: BTreeSet<u64> = membership.voter_ids().collect();
        let nodes: BTreeMap<u64, &Member> = membership.nodes().map(|(number, member)| (*number, member)).collect();
        if nodes.len() == voters.len() {
            return Self::Settled;
        }
        let last = metrics.last_log_index.unwrap_or_default();
        let ready = nodes.iter().find(|(number, member)| {
            let matched = replication.get(number).copied().flatten().map(|matched| matched.index);
            !voters.contains(number) && matched.is_some_and(|matched| matched + MAX_LAG >= last) && may_lead(member)
        });
        let Some((number, member)) = ready else { return Self::Wait };
        voters.insert(*number);
        if let Some(replaced) = &member.replaces {
            let replaced = nodes.iter().find(|(_, other)| other.name == *replaced);
            replaced.map(|(number, _)| voters.remove(number));
        }
        Self::Change(voters)
    }
}
