use icefield_api::EventKind;
use icefield_spec::{Millis, Name, Timestamp};

use super::Observations;
use super::node_observation::NodeObservation;

/// The agents that have reported for a node before its current one.
///
/// A copied machine, or a copied folder of an agent, comes back under the same name. Then two agents report for one node, and both
/// would run its replicas. Only the one that came last is listened to.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Predecessors {
    /// The times when they were started, the last one at the end.
    started: Vec<Timestamp>,
    /// The time until which one on another machine may still run singletons.
    promised: Timestamp,
    /// True once an event says that one of them still runs.
    reported: bool,
}

impl Predecessors {
    /// The number of agents that are remembered.
    const MOST: usize = 8;
    /// The silence of the current agent after which an earlier one may take its place again.
    const SILENCE: Millis = Millis::new(60_000);

    /// Returns the predecessors of the agent that was `started` then, on a machine that booted as `boot`. `before` is what was
    /// last heard of the node.
    pub(super) fn of(started: Timestamp, boot: Option<&str>, before: Option<&NodeObservation>) -> Self {
        let Some(before) = before else { return Self::default() };
        let mut all = before.predecessors.clone();
        if before.started == started {
            return all;
        }
        all.started.retain(|known| *known != started);
        all.started.push(before.started);
        if all.started.len() > Self::MOST {
            all.started.remove(0);
        }
        // A new agent on the same machine takes over what still runs. One on another machine would start it a second time.
        if boot.is_some() && before.boot.is_some() && boot != before.boot.as_deref() {
            all.promised = all.promised.max(before.promised);
        }
        Self { reported: false, ..all }
    }

    /// Returns true if the agent that was `started` then is one of them, and `current` has taken its place.
    pub(super) fn include(&self, started: Timestamp, current: &NodeObservation, silence: Millis) -> bool {
        let is_there = !current.leaving && !current.handing_over && silence < Self::SILENCE;
        is_there && self.started.contains(&started)
    }

    /// Returns true if one of them may still run singletons at `now`.
    pub(super) fn may_run_singletons(&self, now: Timestamp) -> bool {
        now < self.promised
    }
}

impl Observations {
    /// Returns true if another agent has taken the place of the one that was `started` then; see `Predecessors`. Notes an event
    /// when this is found for the first time.
    pub fn is_replaced(&mut self, node: &Name, started: Timestamp, now: Timestamp) -> bool {
        let silence = self.silence(node.as_str(), now);
        let Some(observed) = self.nodes.get_mut(node) else { return false };
        if !observed.predecessors.include(started, observed, silence) {
            return false;
        }
        if !std::mem::replace(&mut observed.predecessors.reported, true) {
            let message =
                "two agents run under this name, perhaps because a machine was copied; the earlier one is refused";
            self.add_event(EventKind::Node, format!("node {node}"), message.into());
        }
        true
    }

    /// Returns true if an earlier agent of `node` on another machine may still run its singletons.
    pub(crate) fn may_run_elsewhere(&self, node: &str, now: Timestamp) -> bool {
        self.nodes.get(node).is_some_and(|observed| observed.predecessors.may_run_singletons(now))
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::Heartbeat;

    use super::*;
    use crate::Command;
    use crate::observe::sample::heartbeat;
    use crate::state::sample::{Sample, name, time};

    fn beat(started: u64, boot: &str) -> Heartbeat {
        Heartbeat { started: time(started), boot: Some(boot.into()), ..heartbeat(Vec::new()) }
    }

    #[test]
    fn only_the_agent_that_came_last_is_listened_to() {
        let (mut seen, n1) = (Observations::new(time(0)), name("n1"));
        seen.heartbeat(&n1, beat(5, "a"), time(100));
        seen.promise("n1", time(3_000));
        assert!(!seen.is_replaced(&n1, time(5), time(101)));
        seen.heartbeat(&n1, beat(7, "b"), time(200));
        assert!(!seen.is_replaced(&n1, time(7), time(201)) && seen.is_replaced(&n1, time(5), time(201)));
        assert!(seen.is_replaced(&n1, time(5), time(202)));
        let Some(Command::Note { notes, .. }) = seen.take_notes(&Sample::default().state, time(203)) else { panic!() };
        assert_eq!(notes.len(), 1, "one event for both");
        assert!(seen.may_run_elsewhere("n1", time(2_999)) && !seen.may_run_elsewhere("n1", time(3_000)));
        assert!(!seen.is_replaced(&n1, time(5), time(90_000)), "the later one is gone");
    }

    #[test]
    fn an_agent_that_restarts_on_its_machine_has_its_singletons_at_once() {
        let (mut seen, n1) = (Observations::new(time(0)), name("n1"));
        seen.heartbeat(&n1, beat(5, "a"), time(100));
        seen.promise("n1", time(3_000));
        seen.heartbeat(&n1, beat(7, "a"), time(200));
        assert!(!seen.may_run_elsewhere("n1", time(201)));
    }
}
