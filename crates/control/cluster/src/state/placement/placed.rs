use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::StateVersion;
use icefield_placement::{Assignment, Placement, ReplicaId};
use icefield_plan::GenerationNumber;
use icefield_spec::{Name, ReplicaIndex, ServiceName, Timestamp};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::interner::Interner;
use super::journal::Journal;

/// The placement of all replicas, with the reasons for it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(from = "StoredPlacement")]
pub struct Placed {
    placement: Placement,
    decisions: Decisions,
    /// The replicas of each node. It is not stored, because it follows from the placement.
    #[serde(skip)]
    by_node: OrdMap<Name, Arc<BTreeSet<ReplicaId>>>,
    #[serde(skip)]
    journal: Journal,
}

/// The reason for and time of a replica's placement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The reason for the choice of the node.
    pub reason: Arc<str>,
    /// The time when the replica was placed, replaced or restarted last.
    pub at: Timestamp,
    /// The node's first generation in which the replica has its current ports and address; `None` if it has neither.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint_since: Option<GenerationNumber>,
}

/// The decisions by service and index. Like the placement, copies share the services that have not changed.
type Decisions = OrdMap<ServiceName, Arc<BTreeMap<ReplicaIndex, Decision>>>;

#[derive(Deserialize)]
struct StoredPlacement {
    placement: Placement,
    decisions: BTreeMap<ServiceName, BTreeMap<ReplicaIndex, Decision>>,
}

impl From<StoredPlacement> for Placed {
    fn from(mut stored: StoredPlacement) -> Self {
        let mut interner = Interner::default();
        let mut placement = Placement::default();
        let mut by_node: BTreeMap<Name, BTreeSet<ReplicaId>> = BTreeMap::new();
        for (replica, assignment) in stored.placement.iter() {
            let mut assignment = assignment.clone();
            let decisions = stored.decisions.get_mut(&replica.service);
            if let Some(decision) = decisions.and_then(|decisions| decisions.get_mut(&replica.index)) {
                interner.intern(&mut assignment, decision);
            }
            by_node.entry(assignment.node.clone()).or_default().insert(replica.clone());
            placement.insert(replica, assignment);
        }
        let by_node = by_node.into_iter().map(|(node, replicas)| (node, Arc::new(replicas))).collect();
        let decisions = stored.decisions.into_iter().map(|(service, own)| (service, Arc::new(own))).collect();
        Self { placement, decisions, by_node, journal: Journal::default() }
    }
}

impl Placed {
    /// Returns the node, revision and ports of every replica.
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Returns the node, revision and ports of `replica`; `None` if it is unplaced.
    pub fn get(&self, replica: &ReplicaId) -> Option<&Assignment> {
        self.placement.get(replica)
    }

    /// Returns the placement decision for `replica`.
    pub fn decision(&self, replica: &ReplicaId) -> Option<&Decision> {
        self.decisions.get(&replica.service)?.get(&replica.index)
    }

    /// Returns the time of the last decision about a placed replica of `service`.
    pub(in crate::state) fn last_decided(&self, service: &ServiceName) -> Option<Timestamp> {
        self.decisions.get(service)?.values().map(|decision| decision.at).max()
    }

    /// Returns the nodes that have replicas, sorted by name.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Name> {
        self.by_node.keys()
    }

    /// Returns the replicas on `node`, by service and index.
    pub fn on_node(&self, node: &str) -> impl Iterator<Item = (&ReplicaId, &Assignment)> {
        let replicas = self.by_node.get(node).into_iter().flat_map(|replicas| replicas.iter());
        replicas.filter_map(|replica| Some((replica, self.placement.get(replica)?)))
    }

    /// Returns true if a replica of `service` is placed.
    pub fn has_service(&self, service: &str) -> bool {
        self.placement.service(service).next().is_some()
    }

    /// Returns the replicas that have changed since version `version` of the state, possibly more than once; `None` if
    /// that is not known any more.
    pub(crate) fn changed_since(&self, version: StateVersion) -> Option<impl Iterator<Item = &ReplicaId>> {
        self.journal.since(version)
    }

    /// Places a replica, with a change that produces version `version` of the state.
    pub(in crate::state) fn put(
        &mut self,
        version: StateVersion,
        replica: ReplicaId,
        assignment: Assignment,
        decision: Decision,
    ) {
        self.remove_from_node(&replica);
        self.journal.add(version, replica.clone());
        Arc::make_mut(self.by_node.entry(assignment.node.clone()).or_default()).insert(replica.clone());
        Arc::make_mut(self.decisions.entry(replica.service.clone()).or_default()).insert(replica.index, decision);
        self.placement.insert(replica, assignment);
    }

    /// Updates the timestamp of a replica's placement decision, without changing its assignment.
    pub(in crate::state) fn touch_decision(&mut self, replica: &ReplicaId, at: Timestamp) {
        let decisions = self.decisions.get_mut(&replica.service);
        if let Some(decision) = decisions.and_then(|decisions| Arc::make_mut(decisions).get_mut(&replica.index)) {
            decision.at = at;
        }
    }

    /// Takes a replica off its node, with a change that produces version `version` of the state.
    pub(in crate::state) fn remove(&mut self, version: StateVersion, replica: &ReplicaId) {
        self.journal.add(version, replica.clone());
        self.remove_from_node(replica);
    }

    fn remove_from_node(&mut self, replica: &ReplicaId) {
        let Some(assignment) = self.placement.remove(replica) else { return };
        if let Some(decisions) = self.decisions.get_mut(&replica.service) {
            Arc::make_mut(decisions).remove(&replica.index);
            if decisions.is_empty() {
                self.decisions.remove(&replica.service);
            }
        }
        if let Some(replicas) = self.by_node.get_mut(&assignment.node) {
            Arc::make_mut(replicas).remove(replica);
            if replicas.is_empty() {
                self.by_node.remove(&assignment.node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::{assignment, replica, time, version};

    fn decision(reason: &str) -> Decision {
        Decision { reason: reason.into(), at: time(7), endpoint_since: None }
    }

    #[test]
    fn follows_a_replica_from_node_to_node() {
        let mut placed = Placed::default();
        placed.put(version(1), replica("web/0"), assignment("n1", "a"), decision("new replica"));
        placed.put(version(1), replica("web/0"), assignment("n2", "a"), decision("node n1 is lost"));
        assert_eq!(placed.on_node("n1").count(), 0);
        assert_eq!(placed.on_node("n2").count(), 1);
        assert_eq!(&*placed.decision(&replica("web/0")).unwrap().reason, "node n1 is lost");
        placed.remove(version(1), &replica("web/0"));
        assert_eq!(placed, Placed::default());
    }

    #[test]
    fn knows_what_is_on_a_node_after_it_was_read_from_json() {
        let mut placed = Placed::default();
        placed.put(version(1), replica("web/0"), assignment("n1", "a"), decision("new replica"));
        placed.put(version(1), replica("web/1"), assignment("n2", "a"), decision("new replica"));
        let text = serde_json::to_string(&placed).unwrap();
        assert!(!text.contains("by_node"));
        assert_eq!(serde_json::from_str::<Placed>(&text).unwrap(), placed);
        assert!(placed.has_service("web") && !placed.has_service("api"));
    }
}
