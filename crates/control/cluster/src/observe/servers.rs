//! The leader's view of the servers, and the problems that it derives from all its observations.

use std::collections::BTreeMap;

use icefield_api::{ClusterVersion, FullDisk, ServerHealth};
use icefield_pki::Identity;
use icefield_spec::{Name, Timestamp};

use super::budget::Budget;
use super::observations::Observations;
use crate::state::NodeConditions;

/// The servers as the leader sees them, and the problems of all machines.
#[derive(Debug, Clone, Default)]
pub(super) struct ServerObservations {
    servers: BTreeMap<Name, ServerObservation>,
    node_conditions: NodeConditions,
    /// The budgets for recording conditions of servers; those of nodes are charged to the nodes.
    budgets: BTreeMap<Name, Budget>,
}

/// The last known condition of one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerObservation {
    /// True for a Raft voter, false for a learner.
    pub(crate) is_voter: bool,
    /// The newest cluster version that it supports; `None` while it does not respond, because it may be being downgraded.
    pub(crate) supports: Option<ClusterVersion>,
    /// The server's disk, if it is nearly full.
    pub(crate) disk: Option<FullDisk>,
    /// The time of the first missed probe, and the number of consecutive misses.
    missed_probes: Option<(Timestamp, u32)>,
}

impl ServerObservation {
    /// The number of missed probes after which a server counts as unreachable. A restart takes less. Probes are counted rather than timed,
    /// because the probing server may itself have been suspended.
    const MAX_MISSED_PROBES: u32 = 5;

    /// Returns the time when the server became unreachable; `None` if it is reachable.
    pub(crate) fn unreachable_since(&self) -> Option<Timestamp> {
        self.missed_probes.filter(|(_, times)| *times >= Self::MAX_MISSED_PROBES).map(|(since, _)| since)
    }

    /// Returns true if the server responded to the last probe.
    pub(crate) fn is_responding(&self) -> bool {
        self.missed_probes.is_none()
    }

    /// Returns true if the server is reachable and has disk space for writes.
    pub(crate) fn can_write(&self) -> bool {
        self.is_responding() && self.disk.is_none()
    }
}

impl Observations {
    /// Stores the probe results of all servers as (name, is voter, response). `None` means no response.
    pub fn record_probes(
        &mut self,
        answers: impl IntoIterator<Item = (Name, bool, Option<ServerHealth>)>,
        now: Timestamp,
    ) {
        let mut before = std::mem::take(&mut self.watch.servers);
        let observed = |(name, is_voter, answer): (Name, bool, Option<ServerHealth>)| {
            let before = before.remove(&name);
            let observed = match answer {
                Some(ServerHealth { supports, disk }) => {
                    ServerObservation { is_voter, supports: Some(supports), disk, missed_probes: None }
                }
                None => {
                    let (since, times) = before.as_ref().and_then(|before| before.missed_probes).unwrap_or((now, 0));
                    let missed_probes = Some((since, times.saturating_add(1)));
                    // The last report of a full disk may be outdated by now.
                    ServerObservation { is_voter, supports: None, disk: None, missed_probes }
                }
            };
            (name, observed)
        };
        self.watch.servers = answers.into_iter().map(observed).collect();
        self.watch.budgets.retain(|server, _| self.watch.servers.contains_key(server));
    }

    /// Returns the servers by name; empty until the first probe.
    pub(crate) fn servers(&self) -> &BTreeMap<Name, ServerObservation> {
        &self.watch.servers
    }

    /// Returns the conditions of all machines, as last evaluated.
    pub fn node_conditions(&self) -> &NodeConditions {
        &self.watch.node_conditions
    }

    /// Stores the current conditions of all machines.
    pub(crate) fn set_node_conditions(&mut self, node_conditions: NodeConditions, now: Timestamp) {
        if self.watch.node_conditions != node_conditions {
            self.watch.node_conditions = node_conditions;
            self.bump_index(now);
        }
    }

    /// Returns true if a condition change of this machine may be recorded now. Flapping conditions are rate-limited.
    pub(crate) fn may_record_condition(&self, machine: &Identity, now: Timestamp) -> bool {
        match machine {
            Identity::Node(node) => self.may_record(node, now),
            Identity::Server(server) => self.watch.budgets.get(server).is_none_or(|budget| budget.may_record(now)),
        }
    }

    /// Counts the recorded start or end of a condition.
    pub(crate) fn record_condition(&mut self, machine: &Identity, now: Timestamp) {
        match machine {
            Identity::Node(node) => self.record(node, now),
            Identity::Server(server) => {
                self.watch.budgets.entry(server.clone()).or_insert_with(|| Budget::new(now)).record(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::{name, time};

    #[test]
    fn a_server_is_unreachable_after_several_missed_probes() {
        let mut seen = Observations::new(time(0));
        let mut ask = |answers: bool, now| {
            let presence = ServerHealth { supports: ClusterVersion::FIRST, disk: None };
            seen.record_probes([(name("s2"), true, answers.then_some(presence))], now);
            seen.servers()["s2"].unreachable_since().map(Timestamp::millis)
        };
        assert_eq!(ask(true, time(1)), None);
        let silent: Vec<_> = (2..8).map(|now| ask(false, time(now))).collect();
        assert_eq!(silent, [None, None, None, None, Some(2), Some(2)]);
        assert_eq!((ask(true, time(9)), ask(false, time(10))), (None, None));
    }
}
