use std::collections::BTreeSet;
use std::sync::Arc;

use icefield_api::StateVersion;
use icefield_placement::{Assignment, Change, ChangeKind, ReplicaId};
use icefield_plan::GenerationNumber;
use icefield_spec::{Name, ServiceName, Timestamp};

use super::interner::Interner;
use crate::state::event::{EventBatch, EventDetails};
use crate::state::{Decision, Effect, PlaceRejection, Rejection, State};

impl State {
    pub(in crate::state) fn place(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        seen: StateVersion,
        changes: Vec<Change>,
    ) -> Result<Effect, Rejection> {
        self.check_basis(seen)?;
        self.check(&changes)?;
        if changes.is_empty() {
            return Ok(Effect::Nothing);
        }
        let mut nodes: BTreeSet<Name> = BTreeSet::new();
        let services: BTreeSet<ServiceName> = changes.iter().map(|change| change.replica.service.clone()).collect();
        // VRRP peers have each other's addresses, so the configs of the old and the new ones change.
        nodes.extend(services.iter().flat_map(|service| self.vrrp_peers(service)));
        let mut events = EventBatch::new(at);
        let mut lost = Vec::new();
        let mut interner = Interner::default();
        for change in changes {
            events.add(EventDetails::from(&change));
            let Change { replica, kind, reason } = change;
            match kind {
                ChangeKind::Place { to } => {
                    nodes.insert(to.node.clone());
                    self.put((version, at), replica, to, reason.into(), &mut interner);
                }
                ChangeKind::Move { from, to } => {
                    nodes.insert(from);
                    nodes.insert(to.node.clone());
                    self.put((version, at), replica, to, reason.into(), &mut interner);
                }
                ChangeKind::Replace { to } => {
                    nodes.insert(to.node.clone());
                    // The reason explains the choice of the node, which stays the same.
                    let reason =
                        self.placed.decision(&replica).map_or(reason.into(), |before| Arc::clone(&before.reason));
                    self.put((version, at), replica, to, reason, &mut interner);
                }
                ChangeKind::Remove { from } => {
                    self.record_former_holder(&replica, &from);
                    nodes.insert(from);
                    self.placed.remove(version, &replica);
                    self.forget_size(&replica);
                    self.forget_queued_restart(&replica);
                    lost.push((replica, reason));
                }
            }
        }
        self.forget_units(&services);
        self.attach_volumes(version, &services, &mut events);
        self.update_rebalance(&mut events);
        self.reservations.claimed.clear();
        nodes.extend(services.iter().flat_map(|service| self.vrrp_peers(service)));
        self.refresh_node_configs(&nodes);
        self.log_all(events);
        for (replica, reason) in lost {
            self.lose_attempt(at, &replica, &reason);
        }
        Ok(Effect::Basis)
    }

    fn put(
        &mut self,
        (version, at): (StateVersion, Timestamp),
        mut replica: ReplicaId,
        mut to: Assignment,
        reason: Arc<str>,
        interner: &mut Interner,
    ) {
        if let Some((service, _)) = self.services.get_key_value(&replica.service) {
            replica.service = service.clone();
        }
        self.hold(&replica, &to);
        self.note_attempt(&replica, &to);
        self.update_restart(version, &replica, &to);
        let mut decision = Decision { reason, at, endpoint_since: self.endpoint_since(&replica, &to) };
        interner.intern(&mut to, &mut decision);
        self.placed.put(version, replica, to, decision);
    }

    /// Returns [`Decision::endpoint_since`] for a replica that is about to be assigned `to`.
    fn endpoint_since(&self, replica: &ReplicaId, to: &Assignment) -> Option<GenerationNumber> {
        if to.ports.is_empty() && !self.unit(&replica.service, to.revision)?.unit.run.has_own_network() {
            return None;
        }
        if self.placed.get(replica).is_some_and(|before| before.node == to.node && before.ports == to.ports)
            && let Some(since) = self.placed.decision(replica).and_then(|before| before.endpoint_since)
        {
            return Some(since);
        }
        Some(self.nodes.get(&to.node)?.generation.next())
    }

    /// Returns true if the replica has its current ports and address in `generation` of `node`. A report from an earlier generation
    /// may be about a process that listens elsewhere.
    pub(crate) fn has_endpoint_in(&self, replica: &ReplicaId, node: &str, generation: GenerationNumber) -> bool {
        self.nodes.get(node).is_some_and(|record| record.generation == generation)
            || self.placed.decision(replica).is_some_and(|decision| decision.endpoint_since <= Some(generation))
    }

    /// Rejects changes that were decided before something that placement depends on changed.
    pub(in crate::state) fn check_basis(&self, seen: StateVersion) -> Result<(), Rejection> {
        if seen >= self.basis { Ok(()) } else { Err(Rejection::Stale { seen, basis: self.basis }) }
    }

    /// Rejects changes that do not fit the state. Nothing can fail after this check.
    pub(in crate::state) fn check(&self, changes: &[Change]) -> Result<(), PlaceRejection> {
        let mut seen: BTreeSet<&ReplicaId> = BTreeSet::new();
        for change in changes {
            let replica = &change.replica;
            if !seen.insert(replica) {
                return Err(PlaceRejection::ChangedTwice { replica: replica.clone() });
            }
            let current = self.placed.get(replica).map(|assignment| &assignment.node);
            match &change.kind {
                ChangeKind::Place { to } => match current {
                    Some(node) => {
                        return Err(PlaceRejection::AlreadyPlaced { replica: replica.clone(), node: node.clone() });
                    }
                    None => self.check_target(replica, to)?,
                },
                ChangeKind::Move { from, to } => {
                    self.check_source(replica, from, current)?;
                    self.check_target(replica, to)?;
                }
                ChangeKind::Replace { to } => {
                    self.check_source(replica, &to.node, current)?;
                    self.check_target(replica, to)?;
                }
                ChangeKind::Remove { from } => self.check_source(replica, from, current)?,
            }
        }
        Ok(())
    }

    fn check_source(&self, replica: &ReplicaId, from: &Name, current: Option<&Name>) -> Result<(), PlaceRejection> {
        if current == Some(from) {
            return Ok(());
        }
        let replica = replica.clone();
        let node = current.cloned();
        let expected = from.clone();
        Err(PlaceRejection::Elsewhere { replica, node, expected })
    }

    fn check_target(&self, replica: &ReplicaId, to: &Assignment) -> Result<(), PlaceRejection> {
        let id = || replica.clone();
        let target = || to.node.clone();
        if !self.nodes.contains_key(&to.node) || !self.declares(to.node.as_str()) {
            return Err(PlaceRejection::NoSuchNode { replica: id(), node: target() });
        }
        if !self.declares_replica(replica) {
            return Err(PlaceRejection::Undeclared { replica: id() });
        }
        if let Some(node) = self.pin_of_revision(replica, to.revision).filter(|node| **node != to.node) {
            return Err(PlaceRejection::Pinned { replica: id(), node: target(), pinned_to: node.clone() });
        }
        if let Some(node) = self.blocking_holder(replica, to) {
            return Err(PlaceRejection::Held { replica: id(), node: target(), holder: node.clone() });
        }
        if self.unit(&replica.service, to.revision).is_none() {
            return Err(PlaceRejection::NoSuchRevision { replica: id(), revision: to.revision });
        }
        Ok(())
    }

    /// Drops the units that no replica of `services` needs, and the records of services that are gone.
    pub(in crate::state) fn forget_units(&mut self, services: &BTreeSet<ServiceName>) {
        for name in services {
            let placed = self.placed.has_service(name.as_str());
            if !placed && !self.spec.as_ref().is_some_and(|spec| spec.services.contains_key(name)) {
                self.services.remove(name);
                continue;
            }
            let Some(record) = self.services.get_mut(name) else { continue };
            let kept: Vec<_> = record.kept().collect();
            if record.units.keys().all(|revision| kept.contains(revision)) {
                continue;
            }
            let placed = self.placed.placement().service(name.as_str()).map(|(_, assignment)| assignment.revision);
            let mut needed: BTreeSet<_> = placed.collect();
            needed.extend(kept);
            record.units.retain(|revision, _| needed.contains(revision));
        }
        self.forget_versions();
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::StateVersion;
    use icefield_placement::{Change, ChangeKind};

    use crate::state::sample::{Sample, assignment, name, rejection_message, replica, revision, spec, time};
    use crate::state::{Applied, Command};

    fn sample() -> Sample {
        Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 2)]))
    }

    fn refused(sample: &mut Sample, seen: StateVersion, kind: ChangeKind) -> String {
        let before = sample.state.clone();
        let change = Change { replica: replica("web/0"), kind, reason: "a reason".into() };
        let applied = sample.command(Command::Place { at: time(9), seen, changes: vec![change] });
        assert_eq!(sample.state, before, "a refused command changes nothing");
        rejection_message(applied)
    }

    #[test]
    fn emits_events_and_records_the_reason() {
        let mut sample = sample();
        sample.place("web/0", "n1");
        assert_eq!(sample.last_message(), "placed on n1: new replica");
        assert_eq!(&*sample.state.placed.decision(&replica("web/0")).unwrap().reason, "new replica");
        sample.remove("web/0");
        assert_eq!(sample.last_message(), "removed from n1: wanted no more");
        assert!(sample.state.placed.decision(&replica("web/0")).is_none());
    }

    #[test]
    fn is_rejected_if_the_basis_has_changed_since_but_not_for_a_note() {
        let mut sample = sample();
        let seen = sample.state.version;
        sample.done(Command::Note {
            at: time(1),
            notes: vec![(icefield_api::EventKind::Leader, "s".into(), "leads".into())],
        });
        let to = assignment("n1", "a");
        let change = Change { replica: replica("web/0"), kind: ChangeKind::Place { to }, reason: "new replica".into() };
        sample.done(Command::Place { at: time(1), seen, changes: vec![change] });
        let reason = refused(&mut sample, seen, ChangeKind::Remove { from: name("n1") });
        assert!(reason.starts_with("conflict: the command is based on state version 3"), "{reason}");
    }

    #[test]
    fn rejects_what_does_not_fit() {
        let mut sample = sample();
        let version = sample.state.version;
        let place = |node, text| ChangeKind::Place { to: assignment(node, text) };
        assert_eq!(refused(&mut sample, version, place("n9", "a")), "cannot place web/0 on n9: node not found");
        let reason = refused(&mut sample, version, place("n1", "b"));
        assert_eq!(reason, format!("web/0 has no revision {}", revision("b").short()));
        let reason = refused(&mut sample, version, ChangeKind::Remove { from: name("n1") });
        assert_eq!(reason, "web/0 is on no node, not on n1");
        sample.place("web/0", "n1");
        let version = sample.state.version;
        let reason = refused(&mut sample, version, place("n2", "a"));
        assert_eq!(reason, "cannot place web/0: it is already on n1");
        let to = assignment("n2", "a");
        let reason = refused(&mut sample, version, ChangeKind::Move { from: name("n2"), to: to.clone() });
        assert_eq!(reason, "web/0 is on n1, not on n2");
        assert_eq!(refused(&mut sample, version, ChangeKind::Replace { to }), "web/0 is on n1, not on n2");
    }

    #[test]
    fn rejects_a_replica_beyond_the_declared_and_one_changed_twice() {
        let mut sample = sample();
        let seen = sample.state.version;
        let place = |text: &str| {
            let kind = ChangeKind::Place { to: assignment("n1", "a") };
            Change { replica: replica(text), kind, reason: String::new() }
        };
        let beyond = Command::Place { at: time(1), seen, changes: vec![place("web/2")] };
        assert_eq!(rejection_message(sample.command(beyond)), "web/2 is not declared");
        let twice = Command::Place { at: time(1), seen, changes: vec![place("web/1"), place("web/1")] };
        assert_eq!(rejection_message(sample.command(twice)), "invalid placement command: web/1 is changed twice");
        let none = Command::Place { at: time(1), seen, changes: Vec::new() };
        assert_eq!(sample.command(none), Applied::Unchanged(seen));
    }

    #[test]
    fn the_record_of_a_service_goes_with_its_last_replica() {
        let mut sample = sample();
        sample.place("web/0", "n1");
        sample.apply(&spec(&["n1", "n2"], &[]));
        assert!(sample.state.services.contains_key("web"));
        sample.remove("web/0");
        assert!(!sample.state.services.contains_key("web"));
    }

    #[test]
    fn a_replaced_replica_keeps_the_reason_for_its_node() {
        let mut sample = sample();
        sample.place("web/0", "n1");
        sample.apply(&spec(&["n1", "n2"], &[("web", "b", 2)]));
        let seen = sample.state.version;
        let kind = ChangeKind::Replace { to: assignment("n1", "b") };
        let change = Change { replica: replica("web/0"), kind, reason: "revision a → b".into() };
        sample.done(Command::Place { at: time(77), seen, changes: vec![change] });
        let decision = sample.state.placed.decision(&replica("web/0")).unwrap();
        assert_eq!((&*decision.reason, decision.at), ("new replica", time(77)));
        assert_eq!(sample.last_message(), "replaced on n1: revision a → b");
    }
}
