use std::collections::BTreeMap;

use icefield_placement::{Assignment, ReplicaId};
use icefield_spec::{Name, ReplicaIndex, Revision, ServiceName, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventDetails, PlacementEvent};
use crate::state::{Effect, PlaceRejection, Rejection, State};

/// The holder of each singleton: the node that may be running it.
///
/// The holder is the node that the singleton was last placed on. It stays the holder after the singleton was taken off it,
/// until it certainly no longer runs it. No other node can get the singleton before, so it never runs twice.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Holders(BTreeMap<ReplicaId, Name>);

impl Holders {
    /// Returns the node that may be running `replica`.
    pub fn get(&self, replica: &ReplicaId) -> Option<&Name> {
        self.0.get(replica)
    }

    /// Returns the holders of one service's or job's replicas.
    pub fn of_service(&self, name: &ServiceName) -> impl Iterator<Item = (&ReplicaId, &Name)> {
        self.0.range(ReplicaId::new(name.clone(), ReplicaIndex::MIN)..=ReplicaId::new(name.clone(), ReplicaIndex::MAX))
    }

    /// Forgets the holder of `replica`, which certainly runs nowhere.
    pub(in crate::state) fn forget(&mut self, replica: &ReplicaId) {
        self.0.remove(replica);
    }

    /// Returns all singletons with their holders.
    pub fn iter(&self) -> impl Iterator<Item = (&ReplicaId, &Name)> {
        self.0.iter()
    }

    /// Returns true if no singleton has a holder.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl State {
    /// Returns true if `replica` is a singleton, or becomes one with its target revision.
    pub fn is_singleton(&self, replica: &ReplicaId) -> bool {
        let is = |revision: Revision| self.is_singletons_revision(&replica.service, revision);
        let record = self.services.get(&replica.service);
        self.holders.get(replica).is_some()
            || record.is_some_and(|record| is(record.target))
            || self.placed.get(replica).is_some_and(|assignment| is(assignment.revision))
    }

    /// Returns true if singletons are placed on `node`, or if it may keep some with volumes that a restored state does not know of.
    pub fn has_singletons(&self, node: &str) -> bool {
        if self.recovery.is_some() {
            return true;
        }
        // Fast path: this runs on every heartbeat, and most clusters have no singletons.
        if self.holders.is_empty() {
            return false;
        }
        let mut placed = self.placed.on_node(node);
        placed.any(|(replica, assignment)| self.is_singletons_revision(&replica.service, assignment.revision))
    }

    fn is_singletons_revision(&self, service: &ServiceName, revision: Revision) -> bool {
        self.unit(service, revision).is_some_and(|planned| planned.unit.is_singleton())
    }

    /// Returns the node that must release `replica` before it can be placed at `to`.
    pub(in crate::state) fn blocking_holder(&self, replica: &ReplicaId, to: &Assignment) -> Option<&Name> {
        let holder = self.holders.get(replica).or_else(|| {
            let becomes = self.is_singletons_revision(&replica.service, to.revision);
            if becomes { self.placed.get(replica).map(|assignment| &assignment.node) } else { None }
        });
        holder.filter(|node| **node != to.node)
    }

    /// Records the node of a replica that is placed, if it is a singleton.
    pub(in crate::state) fn hold(&mut self, replica: &ReplicaId, to: &Assignment) {
        if self.is_singletons_revision(&replica.service, to.revision) {
            self.holders.0.insert(replica.clone(), to.node.clone());
        }
    }

    /// Records that `from` may still run a replica that was taken off it, if the replica is a singleton.
    pub(in crate::state) fn record_former_holder(&mut self, replica: &ReplicaId, from: &Name) {
        if self.is_singleton(replica) {
            self.holders.0.insert(replica.clone(), from.clone());
        }
    }

    pub(in crate::state) fn release_holder(
        &mut self,
        at: Timestamp,
        replica: &ReplicaId,
        node: &Name,
        reason: &str,
    ) -> Result<Effect, Rejection> {
        if self.holders.get(replica) != Some(node) {
            return Ok(Effect::Nothing);
        }
        if self.placed.get(replica).is_some_and(|assignment| assignment.node == *node) {
            return Err(PlaceRejection::StillPlaced { replica: replica.clone(), node: node.clone() }.into());
        }
        self.holders.0.remove(replica);
        let event = PlacementEvent::Released { node: node.clone(), reason: reason.to_owned() };
        self.log(at, EventDetails::Placement { replica: replica.clone(), event });
        Ok(Effect::Basis)
    }
}

#[cfg(test)]
mod tests {
    use icefield_placement::{Change, ChangeKind};
    use icefield_spec::Spec;

    use crate::state::sample::{Sample, name, rejection_message, replica, spec, time};
    use crate::state::{Applied, Command, State};

    const NODES: [&str; 2] = ["n1", "n2"];

    fn declared(singleton: bool) -> Spec {
        let mut spec = spec(&NODES, &[("web", "a", 1)]);
        spec.services.get_mut("web").unwrap().unit.singleton = singleton;
        spec
    }

    /// Places web/0 on `node`, or moves it there if `from` is given.
    fn put(sample: &mut Sample, from: Option<&str>, node: &str) -> Applied {
        let mut to = crate::state::sample::assignment(node, "a");
        to.revision = sample.state.services["web"].target;
        let kind = match from {
            None => ChangeKind::Place { to },
            Some(from) => ChangeKind::Move { from: name(from), to },
        };
        let change = Change { replica: replica("web/0"), kind, reason: "why not".into() };
        sample.command(Command::Place { at: time(1), seen: sample.state.version, changes: vec![change] })
    }

    fn release(node: &str) -> Command {
        Command::Release {
            at: time(1),
            replica: replica("web/0"),
            node: name(node),
            reason: "the replica has stopped".into(),
        }
    }

    #[test]
    fn a_singleton_moves_only_after_its_holder_releases_it() {
        let mut sample = Sample::with(&NODES, &declared(true));
        assert!(matches!(put(&mut sample, None, "n1"), Applied::Done(_)));
        let held = "cannot place web/0 on n2: it is a singleton, and n1 may still run it";
        assert_eq!(rejection_message(put(&mut sample, Some("n1"), "n2")), held);
        assert!(rejection_message(sample.command(release("n1"))).contains("it is still placed on n1"));
        sample.remove("web/0");
        assert_eq!(rejection_message(put(&mut sample, None, "n2")), held);
        let text = serde_json::to_string(&sample.state).unwrap();
        assert_eq!(serde_json::from_str::<State>(&text).unwrap().holders, sample.state.holders);
        sample.done(release("n1"));
        assert_eq!(sample.last_message(), "released by n1: the replica has stopped");
        assert!(matches!(sample.command(release("n1")), Applied::Unchanged(_)));
        assert!(matches!(put(&mut sample, None, "n2"), Applied::Done(_)));
        assert_eq!(sample.state.holders.get(&replica("web/0")), Some(&name("n2")));
    }

    #[test]
    fn the_node_that_has_it_may_have_it_again() {
        let mut sample = Sample::with(&NODES, &declared(true));
        put(&mut sample, None, "n1");
        sample.remove("web/0");
        assert!(matches!(put(&mut sample, None, "n1"), Applied::Done(_)));
    }

    #[test]
    fn a_replica_that_becomes_a_singleton_must_be_released_too() {
        let mut sample = Sample::with(&NODES, &declared(false));
        put(&mut sample, None, "n1");
        assert!(sample.state.holders.is_empty());
        sample.apply(&declared(true));
        assert!(rejection_message(put(&mut sample, Some("n1"), "n2")).contains("n1 may still run it"));
        sample.remove("web/0");
        assert_eq!(sample.state.holders.get(&replica("web/0")), Some(&name("n1")));
    }
}
