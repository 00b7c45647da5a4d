use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_placement::Assignment;
use icefield_spec::Name;

use super::placed::Decision;

/// Makes equal parts of many assignments share one allocation. Each deserialized part has its own, which would be most of the memory
/// that a replica takes.
#[derive(Default)]
pub(super) struct Interner {
    nodes: BTreeSet<Name>,
    ports: BTreeSet<Arc<BTreeMap<Name, u16>>>,
    reasons: BTreeSet<Arc<str>>,
}

impl Interner {
    pub(super) fn intern(&mut self, assignment: &mut Assignment, decision: &mut Decision) {
        intern(&mut self.nodes, &mut assignment.node);
        intern(&mut self.ports, &mut assignment.ports);
        intern(&mut self.reasons, &mut decision.reason);
    }
}

fn intern<T: Ord + Clone>(known: &mut BTreeSet<T>, value: &mut T) {
    match known.get(value) {
        Some(shared) => value.clone_from(shared),
        None => drop(known.insert(value.clone())),
    }
}
