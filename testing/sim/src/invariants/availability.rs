//! No rollout takes a replica down if fewer replicas than required keep serving.
//!
//! The leader's information is always a little old. So a remaining replica counts as serving if its process was healthy
//! at any time within the last seconds. A replica that was taken down counts only if it had been healthy for so long
//! that the leader must have known. A leader can leave decisions in the log that take effect under the next leader,
//! however much later; these are not checked. That includes a replica that one leader advances and the next replaces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::EventKind;
use icefield_cluster::State;
use icefield_placement::{Assignment, ReplicaId};
use icefield_spec::{Name, Revision, Service, ServiceName, Strategy, Timestamp};

use crate::invariants::convergence::Running;

pub(crate) const NAME: &str = "rollouts respect max_unavailable";

/// The largest age of the leader's information, in milliseconds. A node that is unreachable for longer is suspect.
const LATELY: u64 = 8_000;

/// The time after which the leader must know that a replica is healthy, in milliseconds. Otherwise the replica's node
/// would be suspect.
const KNOWN: u64 = 4_000;

/// The largest gap between two checks, in milliseconds, for which a process counts as healthy without interruption.
const APART: u64 = 100;

/// The times for which processes were healthy, and the last state that was checked.
#[derive(Debug, Default)]
pub(crate) struct Availability {
    /// The time of the last check, in milliseconds since the start.
    now: u64,
    well: BTreeMap<(Name, ReplicaId, Revision), HealthySpan>,
    before: Option<Arc<State>>,
    /// The term of the leader.
    term: u64,
    /// The number of the last event before that term that names a leader.
    earlier: Option<u64>,
    /// The replicas that an earlier leader has advanced, until they are replaced.
    inherited: BTreeSet<ReplicaId>,
}

/// The time for which a process was healthy, in milliseconds since the start.
#[derive(Debug, Clone, Copy)]
pub(super) struct HealthySpan {
    since: u64,
    until: u64,
}

impl Availability {
    /// Records the processes that are healthy at `now`, in milliseconds since the start.
    pub(crate) fn note(&mut self, running: &[Running], now: u64) {
        self.now = now;
        for (node, replicas) in running {
            for (replica, revision, _) in replicas.iter().filter(|(_, _, well)| *well) {
                let well = self.well.entry((node.clone(), replica.clone(), *revision));
                let well = well.or_insert(HealthySpan { since: now, until: now });
                if now.saturating_sub(well.until) > APART {
                    well.since = now;
                }
                well.until = now;
            }
        }
        self.well.retain(|_, well| now.saturating_sub(well.until) <= LATELY);
    }

    /// Records the term of the current leader.
    pub(crate) fn led(&mut self, term: u64) {
        if term > self.term {
            self.term = term;
            self.earlier = Some(self.before.as_deref().map_or(0, last_leader));
        }
    }

    /// Compares a newer state with the one before.
    pub(crate) fn check(&mut self, state: &Arc<State>) -> Result<(), String> {
        let Some(before) = self.before.replace(Arc::clone(state)) else { return Ok(()) };
        let Some(spec) = &state.spec else { return Ok(()) };
        if state.version <= before.version {
            return Ok(());
        }
        // A new leader first adds an event that names it. Steps before that event are decisions of the last leader.
        if self.earlier.is_some_and(|earlier| last_leader(&before) <= earlier) {
            self.inherited = awaiting_replacement(state);
            return Ok(());
        }
        self.inherited = &self.inherited & &awaiting_replacement(&before);
        for (name, service) in &spec.services {
            let taken = self.taken(&before, state, name);
            let moved = self.serving(&before, name).filter(|(replica, from, _)| moved(state, replica, from));
            let serving = self.serving(state, name).chain(moved).map(|(replica, ..)| replica);
            let serving = serving.collect::<BTreeSet<_>>().len();
            // The spec may have changed before or after the rollout's step, so the smaller number counts.
            let declared = before.spec.as_ref().and_then(|spec| spec.services.get(name));
            let min_available =
                declared.map_or(min_available(service), |declared| min_available(declared).min(min_available(service)));
            if let Some(replica) = taken
                && serving < min_available
            {
                return Err(format!(
                    "{replica} was taken down, leaving {serving} of {min_available} required replicas"
                ));
            }
        }
        Ok(())
    }

    /// Returns the last state that was checked.
    pub(super) fn before(&self) -> Option<&Arc<State>> {
        self.before.as_ref()
    }

    /// True if a process of `replica` is healthy, and was so for long enough that the leader must have known when it
    /// made the decision that `after` has.
    pub(super) fn surely_served(&self, well: HealthySpan, after: &State, replica: &ReplicaId) -> bool {
        // A decision may be committed long after it was made. The delay is measured by the leader's clock.
        let newest = after.events.iter().next_back().map_or(Timestamp::EPOCH, |event| event.at);
        let late = after.placed.decision(replica).map_or(0, |decision| (newest - decision.at).get());
        // A process that has ended no longer serves, and may be replaced at once.
        well.until == self.now && well.until.saturating_sub(well.since) >= KNOWN.saturating_add(late)
    }

    /// Returns a replica that served and that a rollout has removed, replaced or hidden since.
    fn taken(&self, before: &State, after: &State, service: &ServiceName) -> Option<ReplicaId> {
        let declared =
            |state: &State| state.spec.as_ref().and_then(|spec| spec.services.get(service)).map(|one| one.replicas);
        // If the declared number has changed, replicas may be removed for that. Two changes of the service since the
        // last check may have changed it and changed it back.
        let applied = after.history.iter().filter(|entry| entry.version > before.version);
        let changes = applied.filter(|entry| entry.changed.contains(service)).count();
        if declared(before) != declared(after) || changes > 1 {
            return None;
        }
        let is_there = |node: &Name| after.nodes.get(node).is_some_and(|node| !node.lost && !node.draining);
        self.serving(before, service).find_map(|(replica, assignment, well)| {
            let is_by_rollout = match after.placed.get(&replica) {
                _ if moved(after, &replica, assignment) || self.inherited.contains(&replica) => false,
                Some(now) => now.revision != assignment.revision || !is_known(after, &replica),
                None => true,
            };
            let is_wrong = is_by_rollout && is_there(&assignment.node) && self.surely_served(well, after, &replica);
            is_wrong.then_some(replica)
        })
    }

    /// Returns the replicas that discovery lists and that were healthy within the last seconds.
    pub(super) fn serving<'a>(
        &'a self,
        state: &'a State,
        service: &'a ServiceName,
    ) -> impl Iterator<Item = (ReplicaId, &'a Assignment, HealthySpan)> + 'a {
        let placed = state.placed.placement().service(service.as_str());
        placed.filter_map(|(index, assignment)| {
            let replica = ReplicaId::new(service.clone(), index);
            let key = (assignment.node.clone(), replica.clone(), assignment.revision);
            let is_lost = state.nodes.get(&assignment.node).is_none_or(|node| node.lost);
            let well = self.well.get(&key)?;
            if !is_known(state, &replica) || is_lost {
                return None;
            }
            Some((replica, assignment, *well))
        })
    }
}

/// Returns the number of the last event that names a leader.
fn last_leader(state: &State) -> u64 {
    let leader = state.events.iter().rev().find(|event| event.kind() == EventKind::Leader);
    leader.map_or(0, |event| event.number)
}

/// Returns the replicas that a rollout has advanced, but that are still placed with another revision than its target.
fn awaiting_replacement(state: &State) -> BTreeSet<ReplicaId> {
    let mut awaiting = BTreeSet::new();
    for (service, record) in &state.services {
        for index in &record.rollout.advanced {
            let replica = ReplicaId::new(service.clone(), *index);
            if state.placed.get(&replica).is_some_and(|placed| placed.revision != record.rollout.to) {
                awaiting.insert(replica);
            }
        }
    }
    awaiting
}

/// True if a replica is on another node now. It was moved because of its node, not by a rollout.
fn moved(after: &State, replica: &ReplicaId, from: &Assignment) -> bool {
    after.placed.get(replica).is_some_and(|now| now.node != from.node)
}

/// True if discovery lists a replica: it is one of the service's own, or a surge replica that stands in for one.
fn is_known(state: &State, replica: &ReplicaId) -> bool {
    let Some(record) = state.services.get(&replica.service) else { return false };
    let declared =
        state.spec.as_ref().and_then(|spec| spec.services.get(&replica.service)).map_or(0, |one| one.replicas);
    let own = record.own.as_ref().map_or(replica.index.is_among_first(declared), |own| own.contains(&replica.index));
    own || record.rollout.surge.contains(&replica.index)
}

/// Returns the number of replicas that must keep serving during a rollout.
fn min_available(service: &Service) -> usize {
    let unavailable = match service.update.kind {
        Strategy::BlueGreen { .. } => 0,
        Strategy::Rolling | Strategy::Canary { .. } => service.update.max_unavailable,
    };
    service.replicas.saturating_sub(unavailable) as usize
}

#[cfg(test)]
mod tests {
    use icefield_api::Capacity;
    use icefield_cluster::{Applied, Command};
    use icefield_placement::{Change, ChangeKind};
    use icefield_spec::{Bytes, Cpu, ReplicaIndex};

    use super::*;
    use crate::declare::{SpecVariant, node_name};

    #[test]
    fn detects_a_replica_that_was_taken_down_though_it_was_needed() {
        let spec = SpecVariant::first().spec(3);
        let mut state = State::default();
        let apply = |state: &mut State, command| {
            assert!(matches!(state.apply(state.version.next(), command), Applied::Done(_)));
        };
        apply(&mut state, Command::Apply { at: Timestamp::EPOCH, spec: Box::new(spec.clone()), expect: None });
        let web: icefield_spec::ServiceName = "web".parse().unwrap();
        let revision = spec.services["web"].revision();
        let place = |at: usize| {
            let to = Assignment { node: node_name(at), revision, ports: Default::default() };
            (ReplicaId::new(web.clone(), ReplicaIndex::new(at as u32)), to)
        };
        let capacity = Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(8 << 30), ports: None };
        for at in 0..2 {
            let node = node_name(at);
            let address = String::new();
            let api = String::new();
            apply(
                &mut state,
                Command::Register {
                    at: Timestamp::EPOCH,
                    node,
                    address,
                    link: Default::default(),
                    api,
                    capacity,
                    drivers: Vec::new(),
                    info: Default::default(),
                    started: Timestamp::from_millis(1),
                },
            );
            let (replica, to) = place(at);
            let change = Change { replica, kind: ChangeKind::Place { to }, reason: String::new() };
            let seen = state.version;
            apply(&mut state, Command::Place { at: Timestamp::EPOCH, seen, changes: vec![change] });
        }
        let running = |well| {
            let one = |at: usize| (node_name(at), vec![(place(at).0, revision, well)]);
            [one(0), one(1)]
        };
        let (replica, to) = place(1);
        let remove = Change { replica, kind: ChangeKind::Remove { from: to.node }, reason: String::new() };
        let mut after = state.clone();
        let seen = after.version;
        apply(&mut after, Command::Place { at: Timestamp::EPOCH, seen, changes: vec![remove] });
        for (well, verdict) in
            [(true, Err("web/1 was taken down, leaving 1 of 2 required replicas".to_owned())), (false, Ok(()))]
        {
            let mut availability = Availability::default();
            for now in 0..100 {
                availability.note(&running(well), now * 50);
            }
            assert_eq!(availability.check(&Arc::new(state.clone())), Ok(()));
            assert_eq!(availability.check(&Arc::new(after.clone())), verdict);
        }
    }
}
