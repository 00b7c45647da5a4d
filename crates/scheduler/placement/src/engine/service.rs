use std::sync::Arc;

use icefield_spec::{ReplicaIndex, ServiceName};

use super::group::Group;
use super::id::{NodeId, ServiceId};
use super::subset::ReplicaSubset;
use crate::Demand;

/// A service that is declared or that a rule of another service mentions.
#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) name: ServiceName,
    /// The service's demands; empty if it is not declared.
    pub(crate) demands: Vec<Arc<Demand>>,
    /// One group for each demand, in the same order.
    pub(crate) groups: Vec<Arc<Group>>,
    /// The desired replicas, sorted by index.
    pub(crate) replicas: Vec<Replica>,
    /// The services that its rules reference.
    pub(crate) referenced: Vec<ServiceId>,
    /// The services whose placement rules reference this service.
    pub(crate) referenced_by: Vec<ServiceId>,
}

/// A replica that is desired.
#[derive(Debug, Clone)]
pub(crate) struct Replica {
    pub(crate) index: ReplicaIndex,
    /// The position of the replica's group among those of its service.
    pub(crate) group: u32,
    /// The replica's node in the real placement, which the working copy may differ from during a decision.
    pub(crate) current_node: Option<NodeId>,
    pub(crate) binding: Option<Binding>,
    /// The replica's position in the list of replicas on its node.
    pub(super) slot: u32,
}

/// A replica's node and ports in the working copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Binding {
    pub(crate) node: NodeId,
    /// The replica's ports, in the order of their names; 0 for a port that is not assigned yet.
    pub(crate) ports: Box<[u16]>,
}

impl Service {
    pub(crate) fn new(name: ServiceName) -> Self {
        Self {
            name,
            demands: Vec::new(),
            groups: Vec::new(),
            replicas: Vec::new(),
            referenced: Vec::new(),
            referenced_by: Vec::new(),
        }
    }

    /// True if the service is declared.
    pub(crate) fn is_desired(&self) -> bool {
        !self.demands.is_empty()
    }

    /// True if any of its replicas is pinned to a node.
    pub(crate) fn is_pinned(&self) -> bool {
        self.demands.iter().any(|demand| !demand.pins.is_empty())
    }

    /// Returns the number of desired replicas in a subset.
    pub(crate) fn count(&self, subset: ReplicaSubset) -> usize {
        match subset {
            ReplicaSubset::All => self.replicas.len(),
            subset => self
                .demands
                .iter()
                .filter(|demand| subset.counts(demand.beside))
                .map(|demand| demand.indexes.len())
                .sum(),
        }
    }

    /// Returns the position of the replica with this index in `replicas`.
    pub(crate) fn position(&self, index: ReplicaIndex) -> Option<usize> {
        let guess = index.get() as usize;
        if self.replicas.get(guess).is_some_and(|replica| replica.index == index) {
            return Some(guess);
        }
        self.replicas.binary_search_by_key(&index, |replica| replica.index).ok()
    }

    pub(crate) fn replica(&self, index: ReplicaIndex) -> Option<&Replica> {
        self.position(index).map(|at| &self.replicas[at])
    }

    pub(crate) fn replica_mut(&mut self, index: ReplicaIndex) -> Option<&mut Replica> {
        self.position(index).map(|at| &mut self.replicas[at])
    }

    /// Returns the replicas that `demands` ask for, sorted by index. If two demands ask for the same index, the first one gets it.
    pub(crate) fn desired(demands: &[Arc<Demand>]) -> Vec<Replica> {
        let all = demands.iter().enumerate().flat_map(|(group, demand)| {
            let replica = move |index: &ReplicaIndex| Replica {
                index: *index,
                group: group as u32,
                current_node: None,
                binding: None,
                slot: 0,
            };
            demand.indexes.iter().map(replica)
        });
        let mut replicas: Vec<Replica> = all.collect();
        // The sort is stable, so the replica of the first demand comes first among those with the same index.
        if !replicas.is_sorted_by_key(|replica| replica.index) {
            replicas.sort_by_key(|replica| replica.index);
        }
        replicas.dedup_by_key(|replica| replica.index);
        replicas
    }
}
