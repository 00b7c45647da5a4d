use std::collections::BTreeSet;

use icefield_api::StateVersion;
use icefield_spec::{Name, Timestamp};

use super::controllers::{Findings, Memory, Pass};
use super::incremental_planner::IncrementalPlanner;
use super::schedule::PlacementInputs;
use super::{Config, conditions, health, volumes};
use crate::observe::Observations;
use crate::state::VolumeStep;
use crate::{Command, State};

/// Returns the commands that are due now, in order; none if everything is as declared.
///
/// The commands do not conflict with each other. Call it again when they are applied, because leases change the
/// placement, the placement changes rollouts, and rollouts change the placement. If a command is rejected, wait for the
/// next change or tick first.
///
/// The order of the decisions, and the reason for it, is the table in `controllers.rs`. The health of the nodes is as it was last evaluated; see [`Reconciler::reconcile`].
pub fn reconcile(state: &State, seen: &Observations, config: &Config, now: Timestamp) -> Vec<Command> {
    Reconciler::new().decide(state, seen, config, now).0
}

/// A stateful [`reconcile`] that caches results between passes.
#[derive(Debug, Default)]
pub struct Reconciler {
    planner: IncrementalPlanner,
    memory: Memory,
}

impl Reconciler {
    /// Creates a reconciler. A server needs a new one each time that it becomes the leader.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the commands that are due now; see [`reconcile`]. Call it after each change, and at least ten times a second: a delay counts
    /// as a stall of this server, not as missed heartbeats.
    ///
    /// It also evaluates the health of the nodes, stores in `seen` which replicas fit on no node and why, and adds the
    /// notes in `seen` to the commands.
    pub fn reconcile(
        &mut self,
        state: &State,
        seen: &mut Observations,
        config: &Config,
        now: Timestamp,
    ) -> Vec<Command> {
        // All that changes the observations happens here, before and after the controllers, which keeps those pure.
        health::evaluate(state, seen, config, now);
        conditions::evaluate(state, seen, now);
        seen.loads.update_moves(state, now);
        seen.spread_rounds.advance(state, now);
        seen.released_ports.expire(now);
        let (mut commands, Findings { unplaced, relief }) = self.decide(state, seen, config, now);
        seen.set_delisted(self.memory.idle_timers.delisted(), now);
        if relief.is_some() {
            seen.loads.proposed = relief;
        }
        if let Some(unplaced) = unplaced {
            seen.set_unplaced(unplaced, now);
        }
        // A command that a node's reports have caused is charged to its rate limit, so that one flapping or hostile node cannot fill the
        // Raft log.
        for command in &commands {
            match command {
                Command::System { node, .. }
                | Command::RevertEvacuation { node, .. }
                | Command::Lease { node, lost: false, .. } => seen.record(node, now),
                Command::Place { changes, .. } => seen.released_ports.record(state, changes, now),
                Command::Condition { node_condition, .. } => seen.record_condition(&node_condition.machine, now),
                Command::Volume { step: VolumeStep::Sync { updates, .. }, .. } => {
                    let nodes: BTreeSet<&Name> =
                        updates.iter().filter_map(|one| volumes::unsolicited_by(state, one)).collect();
                    nodes.into_iter().for_each(|node| seen.record_volumes(node, now));
                }
                Command::Clocks { changes, .. } => {
                    // One command may not have had room for all nodes.
                    seen.request_sweep();
                    for (node, grade) in changes {
                        if state.nodes.get(node).is_some_and(|record| record.clock.is_some() && *grade > record.clock) {
                            seen.degrade_clock(node, now);
                        }
                    }
                }
                _ => {}
            }
        }
        // Notes change nothing that a controller reads, so they can join any other commands.
        commands.extend(seen.take_notes(state, now));
        commands
    }

    /// Returns the inputs for [`Self::prepare`], if the next decision must load a large spec or placement.
    pub fn needs_preparation(&self, state: &State, seen: &Observations) -> Option<PlacementInputs> {
        /// The replica count above which loading would block heartbeats for too long.
        const PREPARE_THRESHOLD: u64 = 20_000;
        let is_large = state.spec.as_ref().is_some_and(|spec| spec.replica_count() > PREPARE_THRESHOLD);
        let is_due = is_large
            && !self.memory.scheduling.batches.continues(state.basis)
            && !self.planner.can_sync_incrementally(state);
        is_due.then(|| PlacementInputs::of(seen))
    }

    /// Does the slow part of the next decision, without the observations, so that heartbeats can be taken meanwhile.
    pub fn prepare(&mut self, state: &State, inputs: &PlacementInputs) {
        let solution = self.planner.solve(state, &inputs.suspects, &inputs.foreign_ports);
        // An empty solution is not kept: it would mark the placement as settled for observations that may have changed since.
        self.memory.scheduling.prepared = (!solution.changes.is_empty()).then_some((state.basis, solution));
    }

    /// Records that the last [`Command::Place`] has led to `version`. A large placement then continues without being decided again.
    pub fn placed(&mut self, version: StateVersion) {
        self.memory.scheduling.batches.applied(version);
    }

    /// Returns the number of placement decisions so far. Heartbeats alone cause none.
    pub fn decisions(&self) -> u64 {
        self.memory.scheduling.decisions
    }

    fn decide(
        &mut self,
        state: &State,
        seen: &Observations,
        config: &Config,
        now: Timestamp,
    ) -> (Vec<Command>, Findings) {
        let Self { planner, memory } = self;
        let mut pass = Pass { state, seen, config, now, planner, memory, findings: Findings::default() };
        (pass.run(), pass.findings)
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::Heartbeat;
    use icefield_spec::{Port, PortRange};

    use super::*;
    use crate::observe::sample::heartbeat;
    use crate::state::sample::{Sample, name, replica, spec, time};

    #[test]
    fn a_released_port_goes_to_another_replica_last() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        sample.state.nodes.get_mut("n1").unwrap().capacity.ports = PortRange::new(20_000, 20_003);
        let mut seen = Observations::new(time(0));
        let mut reconciler = Reconciler::new();
        let mut run_only = |service: &str, port: Port, at: u64| {
            let mut spec = spec(&["n1"], &[(service, "a", 1)]);
            spec.services.get_mut(service).unwrap().unit.ports.insert(name("http"), port);
            sample.apply(&spec);
            seen.heartbeat(&name("n1"), Heartbeat { foreign_ports: vec![20_002], ..heartbeat(vec![]) }, time(at));
            for _ in 0..5 {
                for command in reconciler.reconcile(&sample.state, &mut seen, &Config::default(), time(at)) {
                    sample.done(command);
                }
            }
            sample.state.placed.get(&replica(&format!("{service}/0"))).unwrap().ports["http"]
        };
        assert_eq!(["a", "b", "c"].map(|service| run_only(service, Port::Dynamic, 100)), [20_000, 20_001, 20_003]);
        assert_eq!(run_only("b", Port::Dynamic, 200), 20_001, "its previous port");
        assert_eq!(run_only("d", Port::Dynamic, 300), 20_000, "the node has no other");
        assert_eq!(run_only("e", Port::Dynamic, 130_000), 20_001, "released long ago");
        assert_eq!(run_only("f", Port::Fixed(20_001), 130_100), 20_001);
    }

    #[test]
    fn a_port_that_a_foreign_program_uses_is_replaced() {
        let mut spec = spec(&["n1"], &[("web", "a", 2)]);
        for web in spec.services.values_mut() {
            web.unit.ports.insert(name("http"), Port::Dynamic);
        }
        let mut sample = Sample::with(&["n1"], &spec);
        let mut seen = Observations::new(time(0));
        let mut reconciler = Reconciler::new();
        let mut pass = |sample: &mut Sample, at: u64, foreign_ports: Vec<u16>| {
            seen.heartbeat(&name("n1"), Heartbeat { foreign_ports, ..heartbeat(vec![]) }, time(at));
            for _ in 0..5 {
                for command in reconciler.reconcile(&sample.state, &mut seen, &Config::default(), time(at)) {
                    sample.done(command);
                }
            }
            ["web/0", "web/1"].map(|web| sample.state.placed.get(&replica(web)).unwrap().ports["http"])
        };
        let first = pass(&mut sample, 100, vec![]);
        let other = pass(&mut sample, 200, vec![first[0]]);
        assert_eq!(other, [first[1] + 1, first[1]], "the neighbour keeps its port");
        let event = sample.state.events.iter().rfind(|event| event.subject() == "web/0").unwrap().message();
        let reason = format!("port http {} → {}, because an unmanaged process uses", first[0], other[0]);
        assert!(event.contains(&reason), "{event}");
        assert_eq!(pass(&mut sample, 300, vec![]), other, "nothing moves back");
    }
}
