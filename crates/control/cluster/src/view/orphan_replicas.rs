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
    for (node, _) in seen.nodes() {
        for report in orphans_on(state, seen, node) {
            orphan_replicas.entry(&report.replica.service).or_default().push((node, report));
        }
    }
    orphan_replicas
}

/// Returns the leftover replicas of one node; none if it is lost.
pub(super) fn orphans_on<'a>(
    state: &State,
    seen: &'a Observations,
    node: &Name,
) -> impl Iterator<Item = &'a ReplicaReport> {
    let is_up = state.nodes.get(node).is_some_and(|record| !record.lost);
    let observed = if is_up { seen.node(node.as_str()) } else { None };
    let reports = observed.into_iter().flat_map(|observed| observed.replicas.values());
    reports.filter(move |report| state.placed.get(&report.replica).is_none_or(|assignment| assignment.node != *node))
}
