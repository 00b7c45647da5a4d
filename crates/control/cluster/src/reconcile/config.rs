use icefield_spec::{Millis, Timestamp};

use crate::State;

/// Failure detection settings: when an unreachable node counts as lost, and how many nodes fail over at once. They must be identical on all
/// servers.
///
/// `docs/failover.md` explains the rules behind these numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Config {
    /// The agent heartbeat interval. Large fleets use a longer one.
    pub heartbeat: Millis,
    /// The maximum total heartbeat rate, per second. In a larger fleet, agents use a longer interval.
    pub heartbeats_per_second: u32,
    /// The minimum lease of a node. A node is lost after a whole lease without a heartbeat.
    pub lease: Millis,
    /// The longest lease of a node, however late its heartbeats come. Only fleets with rare heartbeats have longer ones, and
    /// never for singletons.
    pub longest_lease: Millis,
    /// The grace period for an agent that has exited for an upgrade.
    pub restart: Millis,
    /// The time for which an agent may stall without being lost, on top of its usual delay.
    pub stall: Millis,
    /// Nodes that become unreachable within this window count as one correlated failure.
    pub correlation_window: Millis,
    /// The time for which failover is held after a correlated failure, before the first nodes are declared lost.
    pub hold_for: Millis,
    /// The interval between batches of held nodes being declared lost.
    pub failover_batch_interval: Millis,
    /// The fencing margin between the expiry of a node's lease and the start of its singletons elsewhere. Supervisors need it to kill them.
    pub fence_margin: Millis,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat: Millis::new(500),
            heartbeats_per_second: 3_000,
            lease: Millis::new(2_000),
            longest_lease: Millis::new(6_000),
            restart: Millis::new(30_000),
            stall: Millis::new(1_000),
            correlation_window: Millis::new(10_000),
            hold_for: Millis::new(30_000),
            failover_batch_interval: Millis::new(10_000),
            fence_margin: Millis::new(500),
        }
    }
}

impl Config {
    /// The maximum clock drift between two machines, as a reciprocal: 50 means 2 %.
    const CLOCK_DRIFT_DIVISOR: u64 = 50;
    /// The longest time between heartbeats, however large the fleet is.
    const MAX_HEARTBEAT_INTERVAL: Millis = Millis::new(30_000);

    /// Returns these settings with the lease that the applied spec declares. The longest lease is then at least three
    /// times as long.
    pub fn declared(&self, state: &State) -> Self {
        let Some(lease) = state.spec.as_ref().and_then(|spec| spec.lease) else { return *self };
        Self { lease, longest_lease: self.longest_lease_for(lease), ..*self }
    }

    fn longest_lease_for(&self, lease: Millis) -> Millis {
        (lease * 3).max(self.longest_lease)
    }

    /// Returns the longest lease that an earlier leader may have granted. A new leader waits that long before it starts a singleton
    /// elsewhere.
    pub(crate) fn inherited_lease(&self, state: &State, now: Timestamp) -> Millis {
        let former = state.former_lease.filter(|former| now < former.until);
        former.map_or(self.longest_lease, |former| self.longest_lease_for(former.lease))
    }

    /// Returns the heartbeat interval for a fleet of `nodes` nodes. Fleets too large for the maximum lease use a third of
    /// [`Self::heartbeats_per_second`], because their servers are busier.
    pub(crate) fn heartbeat_interval(&self, nodes: usize) -> Millis {
        let paced = (nodes as u64).saturating_mul(1_000) / u64::from(self.heartbeats_per_second.max(1));
        let paced = Millis::new(paced.min(Self::MAX_HEARTBEAT_INTERVAL.get()));
        if paced > self.singleton_heartbeat_interval() {
            (paced * 3).min(Self::MAX_HEARTBEAT_INTERVAL).max(self.heartbeat)
        } else {
            paced.max(self.heartbeat)
        }
    }

    /// Returns the heartbeat interval for the fleet of `state`. Machines get certificates before they register, so even the first nodes of
    /// a large fleet use its interval.
    pub fn fleet_heartbeat_interval(&self, state: &State) -> Millis {
        self.heartbeat_interval(state.nodes.len().max(state.trust.enrolled.len()))
    }

    /// Returns the longest time between the heartbeats of a node with singletons. One may be lost and the next one late within the
    /// longest lease.
    pub fn singleton_heartbeat_interval(&self) -> Millis {
        ((self.longest_lease - self.stall) / 2).max(self.heartbeat)
    }

    /// Returns a node's lease duration, given its heartbeat interval `every` and its longest recent heartbeat `gap`.
    pub(crate) fn lease_for(&self, every: Millis, gap: Millis) -> Millis {
        let late = gap - every;
        let lease = every + self.stall + late;
        let shortest = self.lease.max(every * 2 + self.stall);
        lease.min(self.longest_lease).max(shortest)
    }

    /// Returns the time after which an unreachable node with this lease gets no new replicas.
    pub(crate) fn suspect_after(lease: Millis) -> Millis {
        lease / 2
    }

    /// Returns the grace period for a node whose agent has exited for an upgrade. Singletons are killed when the lease expires, which caps
    /// it for nodes with singletons.
    pub(crate) fn handover_grace_period(&self, has_singletons: bool) -> Millis {
        if has_singletons { self.longest_lease } else { self.restart.max(self.longest_lease) }
    }

    /// Returns the number of nodes that may be declared lost at once in a fleet of `nodes` nodes: a third, and at least
    /// one.
    pub(crate) const fn failover_batch_size(nodes: usize) -> usize {
        let third = nodes / 3;
        if third == 0 { 1 } else { third }
    }

    /// Returns the time by which a lease of at most `longest`, expiring at `until` on this server's clock, has certainly expired on the
    /// node, whose clock may run slightly slower.
    pub(crate) fn guaranteed_expiry(&self, until: Timestamp, longest: Millis) -> Timestamp {
        until + longest / Self::CLOCK_DRIFT_DIVISOR + self.fence_margin
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_tolerates_a_stall_on_top_of_the_usual_delay() {
        let config = Config::default();
        let leases =
            [0, 500, 750, 1_000, 1_500, 60_000].map(|gap| config.lease_for(config.heartbeat, Millis::new(gap)).get());
        assert_eq!(leases, [2_000, 2_000, 2_000, 2_000, 2_500, 6_000]);
    }

    #[test]
    fn a_large_fleet_reports_less_often_and_has_longer_leases() {
        let config = Config::default();
        let paces = [0, 1_500, 3_000, 6_000, usize::MAX].map(|nodes| config.heartbeat_interval(nodes));
        assert_eq!([7_500, 10_000, 50_000].map(|nodes| config.heartbeat_interval(nodes).get()), [2_500, 9_999, 30_000]);
        assert_eq!(paces.map(Millis::get), [500, 500, 1_000, 2_000, 30_000]);
        assert_eq!(
            paces.map(|every| config.lease_for(every, Millis::new(0)).get()),
            [2_000, 2_000, 3_000, 5_000, 61_000]
        );
        assert_eq!(config.lease_for(paces[2], Millis::new(3_500)), Millis::new(4_500));
    }

    #[test]
    fn a_third_is_replaced_at_once() {
        assert_eq!([1, 2, 3, 5, 6, 100].map(Config::failover_batch_size), [1, 1, 1, 1, 2, 33]);
    }
}
