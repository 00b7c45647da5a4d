use std::collections::BTreeMap;

use icefield_api::ReplicaReport;
use icefield_spec::{Name, ServiceName};

use crate::State;
use crate::observe::Observations;

/// Replicas that a node still runs although they are not placed on it, by service.
pub(super) type OrphanReplicas<'a> = BTreeMap<&'a ServiceName, Vec<(&'a Name, &'a ReplicaReport)>>;

/// Returns the leftover replicas of all nodes that are not lost.
pub(super) fn orphan_replicas<'a>(state: &State, seen: &'a Observations) -> OrphanReplicas<'a> {
    let mut orphan_replicas: OrphanReplicas<'a> = BTreeMap::new();
    for (node, observed) in seen.nodes() {
        if state.nodes.get(node).is_none_or(|record| record.lost) {
            continue;
        }
        for (replica, report) in observed.replicas.iter() {
            if state.placed.get(replica).is_none_or(|assignment| assignment.node != *node) {
                orphan_replicas.entry(&replica.service).or_default().push((node, report));
            }
        }
    }
    orphan_replicas
}
