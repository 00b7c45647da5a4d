//! The pre-vote (Ongaro, "Consensus: Bridging Theory and Practice", section 9.6), which the Raft library lacks.
//!
//! A server that stands for election raises its term, and that alone unseats the leader. So a server that misses its leader first
//! asks the others, and may stand only while a majority misses the leader too. A slow or cut-off follower then disturbs nobody.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ServerState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::network::Network;
use super::rpc::Rpc;
use super::timings::Timings;
use super::types::{Membership, Raft, Vote};

/// The body of an [`Rpc::Alive`] that asks if the receiver hears from a leader. The answer is `true` or `false`.
pub(super) const QUESTION: &[u8] = b"leader";

/// This server's contact with its leader.
#[derive(Debug)]
pub(super) struct LeaderContact {
    /// The arrival of the leader's last message; `None` before the first.
    heard: Mutex<Option<Instant>>,
    /// True while the leader has been silent for so long that it does not count as known.
    is_silent: watch::Sender<bool>,
    lease: Duration,
}

impl LeaderContact {
    pub(super) fn new(timings: Timings) -> Self {
        Self { heard: Mutex::default(), is_silent: watch::Sender::new(false), lease: timings.lease }
    }

    /// Notes the arrival of a message with this vote, unless a former leader has sent it. Raft may be busy with the disk, and
    /// get to the message much later.
    pub(super) fn note(&self, raft: &Raft, vote: &Vote) {
        if *vote >= raft.metrics().borrow().vote {
            *self.heard.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
            self.set_silent(false);
        }
    }

    /// Returns true if this server has lately heard from its leader, or leads. A leader whose followers are only slow must not help
    /// to replace itself, so it gives up only after ten leases without a majority.
    pub(super) fn has_leader(&self, raft: &Raft) -> bool {
        match raft.metrics().borrow().millis_since_quorum_ack.map(Duration::from_millis) {
            Some(confirmed) => confirmed < self.lease * 10,
            None => self.heard().is_some_and(|heard| heard.elapsed() < self.lease),
        }
    }

    /// Returns a receiver that is true while the leader is silent.
    pub(super) fn silence(&self) -> watch::Receiver<bool> {
        self.is_silent.subscribe()
    }

    fn heard(&self) -> Option<Instant> {
        *self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_silent(&self, is_silent: bool) {
        self.is_silent.send_if_modified(|before| std::mem::replace(before, is_silent) != is_silent);
    }
}

/// The task that decides when Raft may stand for election. Raft's own timer then says when it does.
pub(super) struct PreVote {
    pub(super) raft: Raft,
    pub(super) network: Network,
    pub(super) contact: Arc<LeaderContact>,
    /// True while another server should lead.
    pub(super) stepping_down: watch::Receiver<bool>,
    pub(super) timings: Timings,
}

impl PreVote {
    /// Runs until Raft stops.
    pub(super) async fn run(self) {
        let Timings { heartbeat, lease, election, .. } = self.timings;
        let (started, mut changes) = (Instant::now(), self.raft.server_metrics());
        loop {
            let (own, state, membership) = {
                let metrics = changes.borrow_and_update();
                (metrics.id, metrics.state, Arc::clone(&metrics.membership_config))
            };
            // The question comes late enough for the others' leases to be over, and early enough not to delay the election.
            let due = self.contact.heard().unwrap_or(started) + lease + election / 2;
            let is_alone = membership.membership().voter_ids().eq([own]);
            if !is_alone && Instant::now() < due {
                self.raft.runtime_config().elect(false);
                tokio::select! {
                    biased;
                    changed = changes.changed() => if changed.is_err() { return },
                    () = sleep_until(due) => {}
                }
                continue;
            }
            let silence = self.contact.heard().unwrap_or(started).elapsed();
            self.contact.set_silent(silence >= lease + election);
            let is_able =
                matches!(state, ServerState::Follower | ServerState::Candidate) && !*self.stepping_down.borrow();
            let may_stand = is_able && (is_alone || self.is_missed_by_majority(own, &membership).await);
            self.raft.runtime_config().elect(may_stand);
            if let Ok(Err(_)) = timeout(heartbeat, changes.changed()).await {
                return;
            }
        }
    }

    /// Asks the other voters, and returns true as soon as a majority has no leader.
    async fn is_missed_by_majority(&self, own: u64, membership: &Membership) -> bool {
        let membership = membership.membership();
        let others = membership.voter_ids().filter(|number| *number != own);
        let ask = |number| {
            let client = self.network.client(membership.get_node(&number)?);
            Some(async move {
                let answer = client.send::<bool>(Rpc::Alive, vec![QUESTION.into()], self.timings.election);
                answer.await.is_ok_and(|has_leader| !has_leader).then_some(number)
            })
        };
        let (mut answers, mut missing) =
            (others.filter_map(ask).collect::<FuturesUnordered<_>>(), BTreeSet::from([own]));
        while let Some(answer) = answers.next().await {
            missing.extend(answer);
            // While the members change, there are two sets of voters.
            let is_majority = |voters: &BTreeSet<u64>| voters.intersection(&missing).count() > voters.len() / 2;
            if membership.get_joint_config().iter().all(is_majority) {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests;
