//! Nodes whose heartbeats are handled by another server, which notifies the leader only when one is overdue.

use icefield_api::LivenessReport;
use icefield_spec::{Millis, Name, Timestamp};

use super::Observations;
use crate::observe::NodeObservation;

/// A relay server's latest liveness report for its nodes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Session {
    at: Timestamp,
    /// The total time for which this server had been stalled when the report arrived.
    stalled_for: Millis,
    /// The time since which every node of this session has sent the relay server a heartbeat.
    confirmed_at: Timestamp,
}

impl Session {
    /// The idle timeout of a session.
    const IDLE_TIMEOUT: Millis = Millis::new(120_000);

    /// Returns the heartbeat age of its nodes. If their server fails, they have a whole lease to find another one.
    pub(super) fn heartbeat_age(&self, now: Timestamp, stalled_for: Millis) -> Millis {
        (now - self.at) - (stalled_for - self.stalled_for)
    }
}

impl Observations {
    /// Processes a server's liveness report for the nodes that it relays. Returns true if the session was known.
    pub fn renew_session(&mut self, liveness: &LivenessReport, now: Timestamp) -> bool {
        let id = liveness.session;
        for (node, silence) in &liveness.overdue {
            let Some(observed) = self.nodes.get_mut(node).filter(|observed| observed.relay_sessions.contains(&id))
            else {
                continue;
            };
            observed.relay_sessions.retain(|session| *session != id);
            if now - *silence > observed.last_seen_at {
                observed.last_seen_at = now - *silence;
                observed.stalled_for = self.stalled_for;
            }
        }
        let session = Session { at: now, stalled_for: self.stalled_for, confirmed_at: now - liveness.reported_within };
        let is_known = self.sessions.insert(id, session).is_some();
        self.forget_sessions(now);
        is_known
    }

    /// Assigns a node that has just sent a heartbeat to the relay `session`.
    pub fn record_liveness(&mut self, node: &Name, session: u64) {
        if let Some(observed) = self.nodes.get_mut(node).filter(|observed| !observed.relay_sessions.contains(&session))
        {
            observed.relay_sessions.push(session);
        }
    }

    /// Returns true if the next heartbeats of a node need no response by the leader, as long as they confirm its report.
    pub fn is_settled(&self, node: &Name) -> bool {
        self.nodes.get(node).is_some_and(|observed| !observed.unrecorded && !observed.leaving && !observed.handing_over)
            && !self.reachability.is_unreachable(node)
    }

    fn forget_sessions(&mut self, now: Timestamp) {
        let stalled_for = self.stalled_for;
        let is_over = |session: &Session| session.heartbeat_age(now, stalled_for) > Session::IDLE_TIMEOUT;
        if !self.sessions.values().any(is_over) {
            return;
        }
        let relayed = self.nodes.iter().filter(|(_, observed)| !observed.relay_sessions.is_empty());
        for node in relayed.map(|(node, _)| node.clone()).collect::<Vec<_>>() {
            self.catch_up(&node);
        }
        self.sessions.retain(|_, session| !is_over(session));
        for observed in self.nodes.values_mut() {
            observed.relay_sessions.retain(|session| self.sessions.contains_key(session));
        }
    }

    pub(super) fn sessions_of<'a>(&'a self, observed: &'a NodeObservation) -> impl Iterator<Item = &'a Session> {
        observed.relay_sessions.iter().filter_map(|session| self.sessions.get(session))
    }

    /// Returns the time at which a node's report was last confirmed.
    pub(crate) fn confirmed_at(&self, observed: &NodeObservation) -> Timestamp {
        self.sessions_of(observed).map(|session| session.confirmed_at).fold(observed.last_seen_at, Timestamp::max)
    }

    /// Folds relayed liveness into a node's own observation, so that this time does not count as a heartbeat gap.
    pub(super) fn catch_up(&mut self, node: &Name) {
        let Some(observed) = self.nodes.get(node) else { return };
        let newest = self.sessions_of(observed).max_by_key(|session| session.confirmed_at).copied();
        if let Some(session) = newest.filter(|session| session.confirmed_at > observed.last_seen_at)
            && let Some(observed) = self.nodes.get_mut(node)
        {
            observed.last_seen_at = session.confirmed_at;
            observed.stalled_for = session.stalled_for;
        }
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::{Alive, Capacity, Heartbeat};
    use icefield_spec::{Bytes, Cpu};

    use super::*;
    use crate::state::sample::{name, time};

    fn statement(session: u64, overdue: &[(&str, u64)]) -> LivenessReport {
        let overdue = overdue.iter().map(|(node, silence)| (name(node), Millis::new(*silence))).collect();
        LivenessReport { session, reported_within: Millis::new(10_000), overdue }
    }

    fn relayed(sessions: &[u64]) -> Observations {
        let mut seen = Observations::new(time(0));
        let capacity = Capacity { cpu: Cpu::from_millis(1), memory: Bytes::new(1), ports: None };
        seen.heartbeat(&name("n1"), Heartbeat::new(time(1), "10.0.0.1".parse().unwrap(), capacity), time(0));
        for session in sessions {
            assert!(!seen.renew_session(&statement(*session, &[]), time(0)));
            seen.record_liveness(&name("n1"), *session);
        }
        seen
    }

    #[test]
    fn a_relayed_node_ages_from_its_last_heartbeat_at_the_relay() {
        let mut seen = relayed(&[7]);
        assert!(seen.renew_session(&statement(7, &[]), time(60_000)));
        assert_eq!(seen.heartbeat_age("n1", time(61_000)), Millis::new(1_000));
        seen.renew_session(&statement(7, &[("n1", 10_300)]), time(62_000));
        seen.renew_session(&statement(7, &[]), time(63_000));
        assert_eq!(seen.heartbeat_age("n1", time(63_000)), Millis::new(11_300));
    }

    #[test]
    fn a_former_relay_cannot_mark_a_node_overdue() {
        let mut seen = relayed(&[7, 8]);
        seen.renew_session(&statement(7, &[("n1", 30_000)]), time(60_000));
        seen.renew_session(&statement(8, &[]), time(60_000));
        assert_eq!(seen.heartbeat_age("n1", time(60_000)), Millis::new(0));
        assert!(seen.alive(&name("n1"), &Alive::new(time(1), 1), time(60_000)));
        assert_eq!(seen.gap("n1", time(60_000)), Millis::new(10_000), "the vouched time is no gap");
    }
}
