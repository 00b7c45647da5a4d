//! The age of heartbeats and reports, excluding time in which this server was stalled.

use icefield_api::ReplicaReport;
use icefield_spec::{Millis, Timestamp};

use super::Observations;
use crate::observe::NodeObservation;

impl Observations {
    /// Returns how long `report` of `node` has been unchanged at `now`.
    pub(crate) fn age(&self, node: &str, report: &ReplicaReport, now: Timestamp) -> Millis {
        let heard = self.nodes.get(node).map_or(now, |observed| observed.reported_at);
        report.since + (now - heard)
    }

    /// Returns how long `report` had been unchanged at the last heartbeat of `node`.
    pub(crate) fn age_when_received(&self, node: &str, report: &ReplicaReport) -> Millis {
        let more = self
            .nodes
            .get(node)
            .map_or(Millis::default(), |observed| self.confirmed_at(observed) - observed.reported_at);
        report.since + more
    }

    /// The shortest gap between heartbeats that may be expected.
    const MIN_EXPECTED_GAP: Millis = Millis::new(500);

    /// Records a tick of this server's loop. It must be called regularly: a late call counts as a stall.
    pub fn record_tick(&mut self, now: Timestamp) {
        /// The longest normal time between two calls.
        const MAX_TICK_INTERVAL: Millis = Millis::new(250);
        let late = now - self.last_tick - MAX_TICK_INTERVAL;
        self.last_tick = self.last_tick.max(now);
        self.stalled_for += late;
        self.scheduling_delay.note(late, now);
    }

    /// Returns the time since a node's last heartbeat, excluding time in which this server was stalled.
    pub(crate) fn heartbeat_age(&self, node: &str, now: Timestamp) -> Millis {
        self.time_since_heartbeat_of(self.nodes.get(node), now)
    }

    /// Returns the same as [`Self::heartbeat_age`] for a node whose last heartbeat is `observed`.
    pub(crate) fn time_since_heartbeat_of(&self, observed: Option<&NodeObservation>, now: Timestamp) -> Millis {
        // Every node gets a whole lease from the election, also one whose report was handed over.
        let since_election = now - self.since - self.stalled_for;
        let Some(observed) = observed else { return since_election };
        let relayed = self.sessions_of(observed).map(|session| session.heartbeat_age(now, self.stalled_for));
        relayed.fold(observed.heartbeat_age(now, self.stalled_for).min(since_election), Millis::min)
    }

    /// Returns true if a node's last heartbeat is so old that a newer one should have arrived, had this server not stalled.
    pub(crate) fn is_outdated(&self, node: &str, now: Timestamp) -> bool {
        let within = self.usual.max(self.heartbeat_interval).max(Self::MIN_EXPECTED_GAP) * 2;
        self.nodes.get(node).is_none_or(|observed| now - self.confirmed_at(observed) > within)
    }

    /// Returns the longest recent gap between a node's heartbeats; 0 for an unknown node.
    pub(crate) fn gap(&self, node: &str, now: Timestamp) -> Millis {
        self.nodes.get(node).map_or(Millis::default(), |observed| observed.gap(now))
    }

    /// Computes the 75th percentile of the nodes' heartbeat gaps.
    pub(crate) fn measure_gaps(&mut self, now: Timestamp) {
        let mut gaps: Vec<Millis> = self.nodes.values().map(|observed| observed.gap(now)).collect();
        if gaps.is_empty() {
            return;
        }
        let at = (gaps.len() * 3).div_ceil(4) - 1;
        self.usual = *gaps.select_nth_unstable(at).1;
    }

    /// Returns the last computed 75th percentile of heartbeat gaps.
    pub(crate) fn usual_heartbeat_gap(&self) -> Millis {
        self.usual
    }

    /// Returns this server's recent scheduling delay.
    pub(crate) fn scheduling_delay(&self, now: Timestamp) -> Millis {
        self.scheduling_delay.longest(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::sample::heartbeat;
    use crate::state::sample::{name, time};

    #[test]
    fn heartbeat_age_starts_at_the_election_and_excludes_stalls() {
        let mut seen = Observations::new(time(1_000));
        assert_eq!(seen.heartbeat_age("n1", time(1_200)), Millis::new(200));
        seen.record_tick(time(1_100));
        seen.record_tick(time(5_000));
        assert_eq!(seen.heartbeat_age("n1", time(5_000)), Millis::new(350), "it was deaf for the rest");
        assert!(seen.scheduling_delay(time(5_000)) >= Millis::new(3_600));
        seen.heartbeat(&name("n1"), heartbeat(vec![]), time(5_100));
        seen.record_tick(time(5_200));
        assert_eq!(seen.heartbeat_age("n1", time(5_300)), Millis::new(200));
    }
}
