//! Writes what happens to the cluster into the server's own log.

use std::sync::Arc;
use std::time::Duration;

use icefield_api::EventKind;
use icefield_cluster::state::{EventDetails, EventRecord, NodeConditionEvent, NodeEvent, SystemEvent};
use icefield_raft::{Group, Leader, Timings};
use icefield_spec::Timestamp;
use tokio::time::{Instant, sleep};

/// The interval at which the quorum is checked. Nothing signals its loss to a leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Logs changes of the leader, the members and the quorum. On the leader, it also logs the cluster's events.
pub(crate) struct ClusterLog {
    group: Arc<Group>,
    /// The start of this server. It applies earlier events again when it replays the Raft log.
    started: Timestamp,
    /// The number of the newest event that was logged or skipped.
    last_event: u64,
    leader: Leader,
    /// The name of each server, and whether it is a voter.
    members: Vec<(String, bool)>,
    /// The time without a quorum after which it counts as lost. An election takes less.
    quorum_timeout: Duration,
    /// The last time at which there was a quorum.
    quorum_at: Instant,
    is_quorum_lost: bool,
}

impl ClusterLog {
    pub(crate) fn new(group: Arc<Group>, timings: Timings, started: Timestamp) -> Self {
        Self {
            group,
            started,
            last_event: 0,
            leader: Leader::Unknown,
            members: Vec::new(),
            quorum_timeout: (timings.lease * 3).max(Duration::from_secs(5)),
            quorum_at: Instant::now(),
            is_quorum_lost: false,
        }
    }

    /// Runs until Raft shuts down.
    pub(crate) async fn run(mut self) {
        let mut leaders = self.group.leader();
        let mut members = self.group.members();
        let mut changes = self.group.changes();
        loop {
            let leader = leaders.borrow_and_update().clone();
            self.log_members();
            self.log_leader(leader);
            self.log_quorum();
            self.log_events().await;
            let changed = tokio::select! {
                changed = leaders.changed() => changed,
                changed = members.changed() => changed,
                changed = changes.changed() => changed,
                () = sleep(CHECK_INTERVAL) => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    fn log_members(&mut self) {
        let infos = self.group.member_infos().into_iter();
        let members: Vec<_> = infos.map(|info| (info.member.name, info.is_voter)).collect();
        if members == self.members {
            return;
        }
        let names = |voters: bool| {
            let named = members.iter().filter(|(_, is_voter)| *is_voter == voters);
            named.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(" ")
        };
        tracing::info!(voters = names(true), learners = names(false), "cluster membership");
        self.members = members;
    }

    fn log_leader(&mut self, leader: Leader) {
        if leader == self.leader {
            return;
        }
        let [term, ..] = self.group.progress();
        match &leader {
            Leader::Me(term) => tracing::info!(term, "this server was elected leader"),
            Leader::Other(member) => tracing::info!(term, leader = member.name, "following the leader"),
            Leader::Unknown => tracing::warn!(term, "no leader; waiting for an election"),
        }
        self.leader = leader;
    }

    fn log_quorum(&mut self) {
        let since_ack = match self.leader {
            Leader::Me(_) => self.group.since_quorum_ack(),
            Leader::Other(_) => Some(Duration::ZERO),
            Leader::Unknown => None,
        };
        if let Some(at) = since_ack.and_then(|since| Instant::now().checked_sub(since)) {
            self.quorum_at = self.quorum_at.max(at);
        }
        let is_lost = self.quorum_at.elapsed() >= self.quorum_timeout;
        match (std::mem::replace(&mut self.is_quorum_lost, is_lost), is_lost) {
            (false, true) => tracing::error!(
                "no quorum: replicas keep running, but nothing can change; check that most servers run and reach each other"
            ),
            (true, false) => tracing::info!("the quorum is restored"),
            _ => {}
        }
    }

    async fn log_events(&mut self) {
        // The state must not be held while the log is written: the next change would then have to copy it.
        let events: Vec<EventRecord> = {
            let state = self.group.state().await;
            let after = std::mem::replace(&mut self.last_event, state.last_event);
            // `self.leader` may be older than the state.
            if after == state.last_event || !matches!(*self.group.leader().borrow(), Leader::Me(_)) {
                return;
            }
            let new = state.events_after(after).into_iter();
            new.filter(|event| event.at >= self.started && is_logged(event)).cloned().collect()
        };
        for event in events {
            // Parts of a message come from nodes, which must not forge lines.
            let message = event.message().replace(char::is_control, " ");
            let (subject, by) = (event.subject(), event.by.as_deref());
            if is_fault(&event.details) {
                tracing::warn!(by, "{subject}: {message}");
            } else {
                tracing::info!(by, "{subject}: {message}");
            }
        }
    }
}

/// True for applies, and for events of machines. Those of services grow with the number of replicas, and may quote their output.
fn is_logged(event: &EventRecord) -> bool {
    matches!(event.kind(), EventKind::Apply | EventKind::Node | EventKind::Leader)
}

fn is_fault(event: &EventDetails) -> bool {
    match event {
        EventDetails::Node { event, .. } => matches!(event, NodeEvent::Lost { .. } | NodeEvent::Unreachable),
        EventDetails::System { event, .. } => matches!(event, SystemEvent::Failed { .. }),
        EventDetails::Condition { event, .. } => matches!(
            event,
            NodeConditionEvent::Unreachable
                | NodeConditionEvent::FullDisk(_)
                | NodeConditionEvent::CertificateExpiring { .. }
                | NodeConditionEvent::RunawayClock { .. }
        ),
        _ => false,
    }
}
