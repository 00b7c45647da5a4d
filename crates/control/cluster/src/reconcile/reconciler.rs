use std::collections::BTreeSet;

use icefield_api::StateVersion;
use icefield_placement::{ReplicaId, Solution, Unplaced};
use icefield_spec::{Name, Timestamp};

use super::backups::{self, BackupAgenda};
use super::batches::PlacementBatches;
use super::drain::DrainMoves;
use super::evacuations::{self, FailedEvacuations};
use super::incremental_planner::IncrementalPlanner;
use super::on_demand::IdleTimers;
use super::safe_moves::SafeMoves;
use super::volumes::{self, VolumeSync};
use super::{
    Config, bases, clocks, conditions, drain, health, holders, jobs, leases, moves, overload, pushes, rebalance,
    recovery, reservations, restarts, risks, rollouts, sizes, spread, stores, stranded, trust, upgrade,
};
use crate::observe::{ForeignPorts, Observations};
use crate::state::VolumeStep;
use crate::{Command, State};

/// Returns the commands that are due now, in order; none if everything is as declared.
///
/// The commands do not conflict with each other. Call it again when they are applied, because leases change the
/// placement, the placement changes rollouts, and rollouts change the placement. If a command is rejected, wait for the
/// next change or tick first.
///
/// The health of the nodes is as it was last evaluated; see [`Reconciler::reconcile`].
pub fn reconcile(state: &State, seen: &Observations, config: &Config, now: Timestamp) -> Vec<Command> {
    Reconciler::new().decide(state, seen, config, now).0
}

/// The outcome of a placement.
struct PlacementOutcome {
    /// True if nothing has to change.
    settled: bool,
    unplaced: Vec<Unplaced>,
}

/// The observations that a placement depends on.
#[derive(Debug)]
pub struct PlacementInputs {
    suspects: BTreeSet<Name>,
    foreign_ports: ForeignPorts,
}

/// A stateful [`reconcile`] that caches results between passes.
#[derive(Debug, Default)]
pub struct Reconciler {
    /// The basis, the suspect nodes and the foreign ports with which the placement last needed no changes.
    settled: Option<(StateVersion, BTreeSet<Name>, ForeignPorts)>,
    /// The placement engine.
    planner: IncrementalPlanner,
    /// The solution that [`Self::prepare`] has found, with the basis that it is for.
    prepared: Option<(StateVersion, Solution)>,
    /// The rest of a large placement.
    batches: PlacementBatches,
    /// The round-robin cursor over rollouts, used when they do not fit into one pass.
    next_rollout: Option<icefield_spec::ServiceName>,
    failed_evacuations: FailedEvacuations,
    volumes: VolumeSync,
    backups: BackupAgenda,
    idle_timers: IdleTimers,
    /// The moves away from draining nodes.
    drain_moves: DrainMoves,
    /// The moves of a rebalance that were tried last.
    tried: SafeMoves,
    spreads: spread::Spreads,
    /// The moves to nodes with capacity for new sizes.
    resize_moves: sizes::SizeMoves,
    /// The moves away from nodes with a high risk.
    risk_moves: DrainMoves,
    /// The moves away from nodes that may run short of CPU, and the one of them that the last decision has made.
    overload_moves: overload::OverloadMoves,
    relief: Option<(ReplicaId, Name)>,
    /// The IDs of interrupted pushes whose rollback was already proposed.
    undone: BTreeSet<u64>,
    /// The number of placement decisions so far.
    decisions: u64,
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
        health::evaluate(state, seen, config, now);
        conditions::evaluate(state, seen, now);
        seen.loads.update_moves(state, now);
        seen.spread_rounds.advance(state, now);
        seen.released_ports.expire(now);
        let (mut commands, placing) = self.decide(state, seen, config, now);
        seen.set_delisted(self.idle_timers.delisted(), now);
        if let Some(relief) = self.relief.take() {
            seen.loads.proposed = Some(relief);
        }
        if let Some(placing) = placing {
            self.settled = placing.settled.then(|| (state.basis, seen.health().suspects.clone(), seen.foreign_ports()));
            seen.set_unplaced(placing.unplaced, now);
        }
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
        commands.extend(seen.take_notes(state, now));
        commands
    }

    /// Returns the inputs for [`Self::prepare`], if the next decision must load a large spec or placement.
    pub fn needs_preparation(&self, state: &State, seen: &Observations) -> Option<PlacementInputs> {
        /// The replica count above which loading would block heartbeats for too long.
        const PREPARE_THRESHOLD: u64 = 20_000;
        let is_large = state.spec.as_ref().is_some_and(|spec| spec.replica_count() > PREPARE_THRESHOLD);
        let is_due = is_large && !self.batches.continues(state.basis) && !self.planner.can_sync_incrementally(state);
        is_due
            .then(|| PlacementInputs { suspects: seen.health().suspects.clone(), foreign_ports: seen.foreign_ports() })
    }

    /// Does the slow part of the next decision, without the observations, so that heartbeats can be taken meanwhile.
    pub fn prepare(&mut self, state: &State, inputs: &PlacementInputs) {
        let solution = self.planner.solve(state, &inputs.suspects, &inputs.foreign_ports);
        // An empty solution is not kept: it would mark the placement as settled for observations that may have changed since.
        self.prepared = (!solution.changes.is_empty()).then_some((state.basis, solution));
    }

    /// Records that the last [`Command::Place`] has led to `version`. A large placement then continues without being decided again.
    pub fn placed(&mut self, version: StateVersion) {
        self.batches.applied(version);
    }

    /// Returns the number of placement decisions so far. Heartbeats alone cause none.
    pub fn decisions(&self) -> u64 {
        self.decisions
    }

    /// Returns the commands, and the outcome of the placement. That is `None` if the placement was known to need no
    /// changes.
    fn decide(
        &mut self,
        state: &State,
        seen: &Observations,
        config: &Config,
        now: Timestamp,
    ) -> (Vec<Command>, Option<PlacementOutcome>) {
        if let Some(step) = trust::due(state, now).or_else(|| pushes::due(state, &mut self.undone, now)) {
            return (vec![step], None);
        }
        let mut leases = leases::due(state, seen, config, now);
        leases.extend(holders::due(state, seen, config, now));
        leases.extend(upgrade::due(state, seen));
        leases.extend(conditions::due(state, seen, now));
        leases.extend(clocks::due(state, seen, now));
        leases.extend(moves::due(state, seen, now));
        leases.extend(sizes::after_oom_kills(state, seen, now));
        if !leases.is_empty() || state.spec.is_none() {
            return (leases, None);
        }
        if let Some(changes) = self.batches.next(state.basis) {
            return (vec![Command::Place { at: now, seen: state.version, changes }], None);
        }
        if let Some(sync) = self.volumes.due(state, seen, now) {
            return (vec![sync], None);
        }
        let suspects = &seen.health().suspects;
        let foreign_ports = seen.foreign_ports();
        let settled = self
            .settled
            .as_ref()
            .is_some_and(|(basis, of, besides)| *basis == state.basis && of == suspects && *besides == foreign_ports);
        let placing = (!settled).then(|| {
            self.decisions += 1;
            let Solution { changes, unplaced } = match self.prepared.take() {
                Some((basis, solution)) if basis == state.basis => solution,
                _ => self.planner.solve(state, suspects, &foreign_ports),
            };
            let changes = holders::permitted_changes(state, changes);
            let settled = changes.is_empty();
            (changes, PlacementOutcome { settled, unplaced })
        });
        match placing {
            Some((mut changes, placing)) if !placing.settled => {
                if let Some(release) = reservations::blocking_reservations(state, &changes, &placing.unplaced, now) {
                    return (vec![release], None);
                }
                seen.avoid_released_ports(state, &mut changes, now);
                let changes = self.batches.begin(changes);
                (vec![Command::Place { at: now, seen: state.version, changes }], Some(placing))
            }
            // After the placement, so that a replica on no node is known to fit on none.
            placing => {
                let urgent = evacuations::revert_evacuation(state, seen, &mut self.planner, now)
                    .or_else(|| {
                        evacuations::evacuate(state, seen, &mut self.planner, &mut self.failed_evacuations, now)
                    })
                    .or_else(|| stranded::due(state, seen, now))
                    .or_else(|| stores::due(state, seen, now));
                if let Some(urgent) = urgent {
                    return (vec![urgent], placing.map(|(_, placing)| placing));
                }
                let mut commands = bases::due(state, seen, now);
                // Services must first see which nodes begin to switch their systems.
                if !commands.iter().any(|command| {
                    matches!(command, Command::Base { step: crate::state::BaseStep::Advance { .. }, .. })
                }) {
                    let desired = self.planner.desired_replicas();
                    commands.extend(rollouts::due(state, seen, desired, &mut self.next_rollout, now));
                }
                // These must see what the rollouts have taken from the disruption budget.
                if commands.is_empty() {
                    commands.extend(restarts::due(state, seen, self.planner.desired_replicas(), now));
                }
                commands.extend(jobs::due(state, seen, now));
                commands.extend(self.idle_timers.due(state, seen, &self.backups, now));
                if commands.is_empty() && self.volumes.is_done(state, seen) {
                    commands.extend(recovery::due(state, seen, now));
                }
                if commands.is_empty() {
                    commands.extend(backups::due(state, seen, &mut self.backups, now));
                }
                if commands.is_empty() {
                    commands.extend(self.low_priority_command(state, seen, now));
                    if let Some(Command::Place { changes, .. }) = commands.first_mut() {
                        seen.avoid_released_ports(state, changes, now);
                    }
                }
                (commands, placing.map(|(_, placing)| placing))
            }
        }
    }

    /// Returns the most urgent low-priority command. These run only when nothing else is due.
    fn low_priority_command(&mut self, state: &State, seen: &Observations, now: Timestamp) -> Option<Command> {
        drain::due(state, seen, &mut self.planner, &mut self.drain_moves, now)
            .or_else(|| sizes::due(state, seen, &mut self.planner, &mut self.resize_moves, now))
            .or_else(|| risks::due(state, seen, &mut self.planner, &mut self.risk_moves, now))
            .or_else(|| reservations::due(state, &mut self.planner, now))
            .or_else(|| rebalance::due(state, seen, &mut self.planner, &mut self.tried, now))
            .or_else(|| self.spreads.due(state, seen, &mut self.planner, now))
            .or_else(|| {
                let command = overload::due(state, seen, &mut self.planner, &mut self.overload_moves, now)?;
                self.relief = overload::moved_by(&command);
                Some(command)
            })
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
