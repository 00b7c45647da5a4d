use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use icefield_api::{Alive, HeartbeatReply, LivenessReport, NodeMessage, NodeResponse, RelayResponse, WatchedNode};
use icefield_backoff::jitter;
use icefield_plan::GenerationNumber;
use icefield_raft::Leader;
use icefield_spec::{Millis, Name};
use tokio::time::Instant;

/// The nodes whose keepalives this server handles without the leader.
///
/// The leader counts them as alive with every batch. So a node stays here until a batch has named it as overdue.
pub(super) struct DelegatedNodes {
    session: u64,
    /// The leader that has answered the last batch, and the time of that.
    accepted: Option<(Leader, Instant)>,
    /// The time between heartbeats and the lease, from the leader's last response.
    interval: Millis,
    lease: Millis,
    nodes: HashMap<Name, DelegatedNode>,
    /// The time of the last search for overdue nodes.
    checked: Option<Instant>,
}

struct DelegatedNode {
    alive: Alive,
    received: Instant,
    /// The expiry of the cached response.
    until: Instant,
    generation: GenerationNumber,
    watch: Option<WatchedNode>,
}

impl Default for DelegatedNodes {
    fn default() -> Self {
        let session = RandomState::new().hash_one(0);
        Self {
            session,
            accepted: None,
            interval: Millis::default(),
            lease: Millis::default(),
            nodes: HashMap::new(),
            checked: None,
        }
    }
}

impl DelegatedNodes {
    /// The delay after which a heartbeat is overdue.
    const OVERDUE_AFTER: Duration = Duration::from_millis(300);
    /// The TTL of the leader's cached response.
    const REFRESH: Duration = Duration::from_secs(300);

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Records a keepalive and returns the cached response, unless `leader` has to issue a new one.
    pub(super) fn record_keepalive(
        &mut self,
        node: &Name,
        alive: &Alive,
        leader: &Leader,
        now: Instant,
    ) -> Option<HeartbeatReply> {
        // The agents of a server that cannot reach the leader must learn that in time to find another one.
        self.accepted.as_ref().filter(|(by, at)| by == leader && now - *at < self.lease.duration() / 8)?;
        let delegated =
            self.nodes.get_mut(node).filter(|delegated| delegated.alive == *alive && now < delegated.until)?;
        delegated.received = now;
        Some(HeartbeatReply {
            generation: delegated.generation,
            interval: self.interval,
            lease: self.lease,
            fence: None,
            unknown: false,
            no_quorum: false,
            endpoints: BTreeMap::new(),
            trust: None,
            servers: None,
            watch: delegated.watch.clone(),
            time: None,
            leader: None,
        })
    }

    /// Returns the liveness report for the next batch, and ends the delegation of the overdue nodes in it.
    pub(super) fn liveness_report(&mut self, now: Instant) -> LivenessReport {
        let allowed = self.interval.duration() + Self::OVERDUE_AFTER;
        let mut overdue = Vec::new();
        if self.checked.is_none_or(|checked| now - checked >= super::LIVENESS_INTERVAL) {
            self.checked = Some(now);
            let late = self.nodes.extract_if(|_, delegated| now - delegated.received > allowed);
            overdue.extend(late.map(|(node, delegated)| (node, Millis::from(now - delegated.received))));
        }
        LivenessReport { session: self.session, reported_within: (allowed + super::LIVENESS_INTERVAL).into(), overdue }
    }

    /// Takes the response of `leader` to a batch with these messages, each with the time of its arrival.
    pub(super) fn accept(
        &mut self,
        leader: Leader,
        sent: Vec<((Name, NodeMessage), Instant)>,
        response: &RelayResponse,
        now: Instant,
    ) {
        if !response.continues {
            self.nodes.clear();
        }
        self.accepted = Some((leader, now));
        for (((node, message), received), response) in sent.into_iter().zip(&response.responses) {
            match (message, response) {
                (NodeMessage::Alive(alive), NodeResponse::Delegated(reply)) => {
                    self.interval = self.interval.max(reply.interval);
                    self.lease = reply.lease;
                    let until = now + jitter(Self::REFRESH);
                    let watch = reply.watch.clone();
                    self.nodes
                        .insert(node, DelegatedNode { alive, received, until, generation: reply.generation, watch });
                }
                _ => self.nodes.get_mut(&node).into_iter().for_each(|delegated| delegated.until = now),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::Timestamp;

    use super::*;

    #[test]
    fn only_an_unchanged_node_is_answered_and_only_while_the_same_leader_takes_batches() {
        let node = Name::new("n1").unwrap();
        let alive = Alive::new(Timestamp::from_millis(1), 3);
        let reply = r#"{"generation":4,"interval":"10s","lease":"21s","endpoints":{}}"#;
        let response = RelayResponse {
            responses: vec![NodeResponse::Delegated(serde_json::from_str(reply).unwrap())],
            continues: true,
        };
        let mut delegated = DelegatedNodes::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        delegated.accept(Leader::Me(1), vec![((node.clone(), NodeMessage::Alive(alive)), start)], &response, start);
        assert_eq!(delegated.record_keepalive(&node, &alive, &Leader::Me(1), at(1)).unwrap().generation.get(), 4);
        assert_eq!(delegated.record_keepalive(&node, &Alive { number: 4, ..alive }, &Leader::Me(1), at(1)), None);
        assert_eq!(delegated.record_keepalive(&node, &alive, &Leader::Me(2), at(1)), None);
        assert_eq!(
            delegated.record_keepalive(&node, &alive, &Leader::Me(1), at(5)),
            None,
            "the leader has been silent"
        );
        assert_eq!(delegated.liveness_report(at(11)).overdue, []);
        assert_eq!(delegated.liveness_report(at(12)).overdue, [(node, Millis::new(11_000))]);
        assert!(delegated.is_empty());
    }
}
