use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_spec::{Name, ReplicaIndex, Revision, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ReplicaId;

/// The node and ports assigned to one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Assignment {
    /// The node that the replica is on.
    pub node: Name,
    /// The replica's service revision.
    pub revision: Revision,
    /// The replica's ports by name, both fixed and dynamic. Replicas on different nodes mostly have the same, and can share the map.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: Arc<BTreeMap<Name, u16>>,
}

/// The assignments of all placed replicas, by service and then by index.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Placement {
    // Copy-on-write: clones share the services that have not changed.
    services: Arc<BTreeMap<ServiceName, Arc<BTreeMap<ReplicaIndex, Assignment>>>>,
}

impl Placement {
    /// Returns the assignment of `replica`, if it is placed.
    pub fn get(&self, replica: &ReplicaId) -> Option<&Assignment> {
        self.at(&replica.service, replica.index)
    }

    /// Returns the assignment of replica `index` of `service`, if it is placed.
    pub fn at(&self, service: &ServiceName, index: ReplicaIndex) -> Option<&Assignment> {
        self.services.get(service)?.get(&index)
    }

    /// Sets the assignment of `replica` and returns its previous one.
    pub fn insert(&mut self, replica: ReplicaId, assignment: Assignment) -> Option<Assignment> {
        let services = Arc::make_mut(&mut self.services);
        Arc::make_mut(services.entry(replica.service).or_default()).insert(replica.index, assignment)
    }

    /// Removes `replica` and returns its previous assignment.
    pub fn remove(&mut self, replica: &ReplicaId) -> Option<Assignment> {
        self.get(replica)?;
        let services = Arc::make_mut(&mut self.services);
        let indexes = Arc::make_mut(services.get_mut(&replica.service)?);
        let removed = indexes.remove(&replica.index);
        if indexes.is_empty() {
            services.remove(&replica.service);
        }
        removed
    }

    /// Returns the placed replicas of one service, ordered by index.
    pub fn service(&self, name: &str) -> impl Iterator<Item = (ReplicaIndex, &Assignment)> {
        self.services
            .get(name)
            .into_iter()
            .flat_map(|indexes| indexes.iter())
            .map(|(index, assignment)| (*index, assignment))
    }

    /// Returns the services with at least one placed replica.
    pub fn services(&self) -> impl Iterator<Item = &ServiceName> {
        self.services.keys()
    }

    /// Returns all placed replicas, ordered by service and index.
    pub fn iter(&self) -> impl Iterator<Item = (ReplicaId, &Assignment)> {
        self.services.iter().flat_map(|(service, indexes)| {
            indexes.iter().map(|(index, assignment)| (ReplicaId::new(service.clone(), *index), assignment))
        })
    }

    /// Returns true if `service` has not changed since one of the two placements was copied from the other.
    pub fn shares_service(&self, other: &Self, service: &str) -> bool {
        self.services.get(service).map(Arc::as_ptr) == other.services.get(service).map(Arc::as_ptr)
    }

    /// Returns the number of placed replicas.
    pub fn len(&self) -> usize {
        self.services.values().map(|indexes| indexes.len()).sum()
    }

    /// True if no replica is placed.
    pub fn is_empty(&self) -> bool {
        self.services.is_empty()
    }
}

impl FromIterator<(ReplicaId, Assignment)> for Placement {
    fn from_iter<I: IntoIterator<Item = (ReplicaId, Assignment)>>(replicas: I) -> Self {
        let mut placement = Self::default();
        for (replica, assignment) in replicas {
            placement.insert(replica, assignment);
        }
        placement
    }
}
