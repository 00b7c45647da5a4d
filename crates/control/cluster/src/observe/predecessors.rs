use icefield_api::{EventKind, Heartbeat};
use icefield_spec::{Millis, Name, Timestamp};

use super::Observations;
use super::node_observation::NodeObservation;

/// The agents that have reported for a node before its current one.
///
/// A cloned machine, or a copied agent data directory, registers under the same name. Then two agents report for one node, and both would
/// run its replicas. Only the newest one is accepted.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Predecessors {
    /// The start times of the node's earlier agents, newest last.
    started: Vec<Timestamp>,
    /// The expiry of the singleton lease granted to an agent on another machine, or with another data directory.
    lease_expiry: Option<Timestamp>,
    /// True once an event has reported that a superseded agent is still running.
    reported: bool,
}

impl Predecessors {
    /// The number of agents that are remembered.
    const MAX_PREDECESSORS: usize = 8;
    /// The time without heartbeats from the current agent after which an earlier one is accepted again.
    const TAKEOVER_TIMEOUT: Millis = Millis::new(60_000);

    /// Returns the predecessors of the agent that sent `heartbeat`. `before` is the previous observation of the node.
    pub(super) fn of(heartbeat: &Heartbeat, before: Option<&NodeObservation>) -> Self {
        let Some(before) = before else { return Self::default() };
        let started = heartbeat.started;
        let mut all = before.predecessors.clone();
        if before.started == started {
            return all;
        }
        all.started.retain(|known| *known != started);
        all.started.push(before.started);
        if all.started.len() > Self::MAX_PREDECESSORS {
            all.started.remove(0);
        }
        // A new agent with the same directory on the same machine takes over what still runs. Any other would start it a second time.
        if differ(heartbeat.boot.as_ref(), before.boot.as_ref()) || differ(heartbeat.directory, before.directory) {
            all.lease_expiry = all.lease_expiry.max(Some(before.lease_expiry));
        }
        Self { reported: false, ..all }
    }

    /// Returns true if the agent with start time `started` has been superseded by `current`.
    pub(super) fn include(&self, started: Timestamp, current: &NodeObservation, silence: Millis) -> bool {
        let is_there = !current.leaving && !current.handing_over && silence < Self::TAKEOVER_TIMEOUT;
        is_there && self.started.contains(&started)
    }
}

/// Returns true if both are known, and not the same.
fn differ<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

impl Observations {
    /// Returns true if the agent that was `started` then has been superseded; see `Predecessors`. Emits an event the first time.
    pub fn is_replaced(&mut self, node: &Name, started: Timestamp, now: Timestamp) -> bool {
        let silence = self.heartbeat_age(node.as_str(), now);
        let Some(observed) = self.nodes.get_mut(node) else { return false };
        if !observed.predecessors.include(started, observed, silence) {
            return false;
        }
        if !std::mem::replace(&mut observed.predecessors.reported, true) {
            let message =
                "two agents use this node name, perhaps because a machine was cloned; the older one is rejected";
            self.add_event(EventKind::Node, format!("node {node}"), message.into());
        }
        true
    }

    /// Returns the expiry of the leases granted to earlier agents of `node` whose singletons the current one cannot adopt.
    pub(crate) fn predecessor_lease_expiry(&self, node: &str) -> Option<Timestamp> {
        self.nodes.get(node)?.predecessors.lease_expiry
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::observe::sample::heartbeat;
    use crate::state::sample::{Sample, name, time};

    fn beat(started: u64, boot: &str) -> Heartbeat {
        Heartbeat { started: time(started), boot: Some(boot.into()), ..heartbeat(Vec::new()) }
    }

    #[test]
    fn only_the_newest_agent_is_accepted() {
        let mut seen = Observations::new(time(0));
        let n1 = name("n1");
        seen.heartbeat(&n1, beat(5, "a"), time(100));
        seen.record_singleton_lease("n1", time(3_000));
        assert!(!seen.is_replaced(&n1, time(5), time(101)));
        seen.heartbeat(&n1, beat(7, "b"), time(200));
        assert!(!seen.is_replaced(&n1, time(7), time(201)) && seen.is_replaced(&n1, time(5), time(201)));
        assert!(seen.is_replaced(&n1, time(5), time(202)));
        let Some(Command::Note { notes, .. }) = seen.take_notes(&Sample::default().state, time(203)) else { panic!() };
        assert_eq!(notes.len(), 1, "one event for both");
        assert_eq!(seen.predecessor_lease_expiry("n1"), Some(time(3_000)));
        assert!(!seen.is_replaced(&n1, time(5), time(90_000)), "the later one is gone");
    }

    #[test]
    fn an_agent_that_restarts_on_its_machine_has_its_singletons_at_once() {
        let mut seen = Observations::new(time(0));
        let n1 = name("n1");
        seen.heartbeat(&n1, beat(5, "a"), time(100));
        seen.record_singleton_lease("n1", time(3_000));
        seen.heartbeat(&n1, beat(7, "a"), time(200));
        assert_eq!(seen.predecessor_lease_expiry("n1"), None);
        seen.heartbeat(&n1, Heartbeat { directory: Some([1, 2]), ..beat(8, "a") }, time(300));
        assert_eq!(seen.predecessor_lease_expiry("n1"), None, "the previous agent reported no directory");
    }
}
