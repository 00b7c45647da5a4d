use icefield_spec::{Millis, Timestamp};

/// The rate at which unreachable nodes reconnect.
///
/// After a power outage, servers readmit a large fleet only as fast as they can handle. Nodes that are still queued miss heartbeats, but
/// are not dead.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReconnectRate {
    /// The start of the current window, and the number of reconnects in it.
    counted: (Timestamp, usize),
    /// The start of the current reconnect storm, and the last time that it reached the threshold.
    storm: Option<(Timestamp, Timestamp)>,
    /// The number of registered nodes at the last check.
    registered: Option<usize>,
}

impl ReconnectRate {
    /// The window for counting reconnects. It is longer than an agent's retry backoff.
    const WINDOW: Millis = Millis::new(30_000);
    /// The maximum time for which a reconnect storm delays declaring nodes lost.
    const MAX_STORM_DURATION: Millis = Millis::new(300_000);

    /// Counts nodes that have returned, in a fleet of `fleet` nodes.
    pub(crate) fn add(&mut self, returned: usize, fleet: usize, now: Timestamp) {
        if now - self.counted.0 > Self::WINDOW {
            self.counted = (now, 0);
        }
        self.storm = self.storm.filter(|(_, last)| now - *last <= Self::WINDOW);
        self.counted.1 += returned;
        if self.counted.1 >= (fleet / 100).max(100) {
            self.counted = (now, 0);
            self.storm = Some((self.storm.map_or(now, |(first, _)| first), now));
        }
    }

    /// Returns the number of nodes that have joined since the last call; 0 at the first.
    pub(crate) fn newly_joined(&mut self, registered: usize) -> usize {
        self.registered.replace(registered).map_or(0, |before| registered.saturating_sub(before))
    }

    /// Returns true during a reconnect storm: so many nodes are returning that the missing ones will probably follow.
    pub(crate) fn is_storm(&self) -> bool {
        self.storm.is_some_and(|(first, last)| last - first < Self::MAX_STORM_DURATION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reconnect_storm_needs_many_nodes_and_ends_after_a_lull_or_five_minutes() {
        let mut returns = ReconnectRate::default();
        let at = |seconds: u64| Timestamp::from_millis(1_000_000 + seconds * 1_000);
        returns.add(499, 50_000, at(0));
        assert!(!returns.is_storm());
        returns.add(1, 50_000, at(1));
        assert!(returns.is_storm());
        returns.add(0, 50_000, at(32));
        assert!(!returns.is_storm());
        let lasted = (40..400).take_while(|second| {
            returns.add(500, 50_000, at(*second));
            returns.is_storm()
        });
        assert_eq!(lasted.count(), 300);
    }
}
