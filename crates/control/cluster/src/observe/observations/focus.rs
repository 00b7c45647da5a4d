//! Limits a reconcile pass to the nodes that can give rise to a command.
//!
//! These are the nodes whose record or report has changed since the last pass, and those in an unusual state. Only time can change the
//! others: a heartbeat becomes overdue, or a certificate nears its expiry. A *sweep* over the whole fleet finds them, several times per
//! heartbeat interval. In a small fleet, every pass is a sweep.

use std::collections::BTreeSet;
use std::sync::Arc;

use icefield_spec::{Millis, Name, Spec, Timestamp};
use imbl::OrdMap;

use super::Observations;
use crate::observe::NodeObservation;
use crate::state::NodeRecord;
use crate::{State, changed_keys};

/// The number of sweeps per heartbeat interval.
const SWEEPS_PER_HEARTBEAT: u64 = 10;

#[derive(Debug, Clone, Default)]
pub(super) struct Focus {
    /// The nodes of the current pass; `None` in a sweep.
    nodes: Option<BTreeSet<Name>>,
    /// The time of the last sweep; `None` if the next pass must be one.
    swept_at: Option<Timestamp>,
    /// The nodes for which [`is_unusual`] held in the last pass.
    unusual: BTreeSet<Name>,
    /// The inputs of the last pass.
    spec: Option<Arc<Spec>>,
    records: OrdMap<Name, NodeRecord>,
    report_count: u64,
}

/// Returns true if a node must be examined in every pass. Callers of [`Observations::examined`] rely on this list.
fn is_unusual(record: &NodeRecord, observed: Option<&NodeObservation>) -> bool {
    let has_unusual_report = |observed: &NodeObservation| {
        observed.leaving
            || observed.handing_over
            || observed.disk.is_some()
            || observed.runaway_ppm.is_some()
            || observed.unreadable_config.is_some()
            || !observed.killed.is_empty()
            || !observed.foreign_ports.is_empty()
            || observed.replicas.values().any(|report| report.needs_reload)
    };
    record.lost || record.draining || observed.is_some_and(has_unusual_report)
}

impl Observations {
    /// Selects the nodes for a reconcile pass. `shortest_interval` is the heartbeat interval of a small fleet.
    pub(crate) fn refocus(&mut self, state: &State, shortest_interval: Millis, now: Timestamp) {
        let last = std::mem::take(&mut self.focus);
        if self.heartbeat_interval <= shortest_interval {
            return;
        }
        let has_same_spec = last.spec.as_ref().map(Arc::as_ptr) == state.spec.as_ref().map(Arc::as_ptr);
        let recent_sweep =
            last.swept_at.filter(|at| has_same_spec && now - *at < self.heartbeat_interval / SWEEPS_PER_HEARTBEAT);
        self.focus.nodes = recent_sweep.map(|_| {
            let changed = changed_keys(&last.records, &state.nodes).chain(self.reported_since(last.report_count));
            let unreachable = self.reachability.unreachable().chain(state.unreachable.keys());
            changed.chain(unreachable).chain(&self.health.suspects).chain(&last.unusual).cloned().collect()
        });
        let unusual = self.examined(state).filter(|(_, record, observed)| is_unusual(record, *observed));
        self.focus.unusual = unusual.map(|(node, ..)| node.clone()).collect();
        self.focus.swept_at = recent_sweep.or(Some(now));
        self.focus.spec.clone_from(&state.spec);
        self.focus.records = state.nodes.clone();
        self.focus.report_count = self.report_count();
    }

    /// Makes the next pass a sweep.
    pub(crate) fn request_sweep(&mut self) {
        self.focus.swept_at = None;
    }

    /// Returns true if the current pass examines all nodes.
    pub(crate) const fn is_sweep(&self) -> bool {
        self.focus.nodes.is_none()
    }

    /// Returns the registered nodes of the current pass, sorted by name, each with its record and its latest observation.
    pub(crate) fn examined<'s>(
        &self,
        state: &'s State,
    ) -> impl Iterator<Item = (&'s Name, &'s NodeRecord, Option<&NodeObservation>)> {
        let all = self.is_sweep().then(|| self.with_observation(state.nodes.iter()));
        let some = self.focus.nodes.iter().flatten().filter_map(|node| {
            let (node, record) = state.nodes.get_key_value(node)?;
            Some((node, record, self.nodes.get(node)))
        });
        all.into_iter().flatten().chain(some)
    }

    /// Returns the observations of the nodes of the current pass, sorted by name.
    pub(crate) fn examined_reports(&self) -> impl Iterator<Item = (&Name, &NodeObservation)> {
        let all = self.is_sweep().then(|| self.nodes.iter());
        let some = self.focus.nodes.iter().flatten().filter_map(|node| self.nodes.get_key_value(node));
        all.into_iter().flatten().chain(some)
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::{Alive, Heartbeat, NodeAction};

    use super::*;
    use crate::Command;
    use crate::observe::sample::heartbeat;
    use crate::reconcile::{Config, Reconciler};
    use crate::state::sample::{Sample, name, spec, time};

    const NODES: [&str; 6] = ["n1", "n2", "n3", "n4", "n5", "n6"];

    /// A fleet that counts as large: it has a heartbeat every 18 s, and a lease of 37 s.
    struct LargeFleet {
        sample: Sample,
        seen: Observations,
        reconciler: Reconciler,
        now: u64,
    }

    impl LargeFleet {
        fn new() -> Self {
            let sample = Sample::with(&NODES, &spec(&NODES, &[]));
            let mut fleet = Self { sample, seen: Observations::new(time(0)), reconciler: Reconciler::new(), now: 0 };
            for node in NODES {
                fleet.seen.heartbeat(&name(node), heartbeat(vec![]), time(0));
            }
            assert_eq!(fleet.pass(), NODES);
            fleet
        }

        /// Reconciles after 100 ms, and returns the nodes that were examined.
        fn pass(&mut self) -> Vec<String> {
            self.now += 100;
            let config = Config { heartbeats_per_second: 1, ..Config::default() };
            let commands = self.reconciler.reconcile(&self.sample.state, &mut self.seen, &config, time(self.now));
            let examined = self.seen.examined(&self.sample.state).map(|(node, ..)| node.to_string()).collect();
            for command in commands {
                self.sample.done(command);
            }
            examined
        }
    }

    #[test]
    fn a_pass_examines_only_changed_and_unusual_nodes() {
        let mut fleet = LargeFleet::new();
        assert_eq!(fleet.pass(), [""; 0]);
        fleet.seen.heartbeat(&name("n2"), heartbeat(vec![]), time(fleet.now));
        fleet.seen.heartbeat(&name("n3"), Heartbeat { foreign_ports: vec![80], ..heartbeat(vec![]) }, time(fleet.now));
        fleet.sample.done(Command::Node { at: time(0), node: name("n4"), action: NodeAction::Cordon });
        fleet.sample.done(Command::Node { at: time(0), node: name("n5"), action: NodeAction::Drain });
        assert_eq!(fleet.pass(), ["n2", "n3", "n4", "n5"]);
        assert_eq!(fleet.pass(), ["n3", "n5"]);
        assert_eq!(Vec::from_iter(fleet.seen.foreign_ports().into_keys()), ["n3"]);
    }

    #[test]
    fn a_node_is_lost_on_time_between_sweeps() {
        let mut fleet = LargeFleet::new();
        fleet.seen.heartbeat(&name("n6"), Heartbeat { leaving: true, ..heartbeat(vec![]) }, time(fleet.now));
        assert_eq!(fleet.pass(), ["n6"]);
        assert!(fleet.sample.state.nodes["n6"].lost);
        let mut sweeps = 0;
        while !fleet.sample.state.nodes["n1"].lost {
            if fleet.now.is_multiple_of(18_000) {
                for node in &NODES[1..5] {
                    assert!(fleet.seen.alive(&name(node), &Alive::new(time(1), 1), time(fleet.now)));
                }
            }
            sweeps += usize::from(fleet.pass().len() == NODES.len());
        }
        assert_eq!((fleet.now, sweeps), (37_000, 20));
        assert_eq!(fleet.sample.state.nodes.values().filter(|record| record.lost).count(), 2);
    }
}
