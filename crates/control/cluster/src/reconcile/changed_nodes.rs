use std::collections::BTreeSet;

use icefield_pki::Identity;
use icefield_spec::Name;
use imbl::OrdMap;

use crate::state::{Enrollment, NodeRecord, Standbys};
use crate::{State, changed_keys};

/// Finds the nodes that placement must re-examine, in time proportional to the changes rather than the fleet.
#[derive(Debug, Default)]
pub(super) struct ChangedNodes {
    nodes: OrdMap<Name, NodeRecord>,
    enrolled: OrdMap<Identity, Enrollment>,
    standbys: Standbys,
    /// The nodes that had a risk, a reservation or a condition, or were named by the caller.
    unusual: BTreeSet<Name>,
}

impl ChangedNodes {
    /// Returns the nodes whose record, enrollment or standbys have changed since the last call, and those that are or were unusual. `observed`
    /// are unusual in a way that the state does not show.
    pub(super) fn take<'a>(&mut self, state: &'a State, observed: impl Iterator<Item = &'a Name>) -> BTreeSet<Name> {
        let with_conditions = state.node_conditions.all().iter().map(|node_condition| node_condition.machine.name());
        let unusual: BTreeSet<Name> = observed
            .chain(state.risks.keys())
            .chain(state.reservations.held.keys())
            .chain(with_conditions)
            .cloned()
            .collect();
        let mut due = &self.unusual | &unusual;
        due.extend(changed_keys(&self.nodes, &state.nodes).cloned());
        due.extend(changed_keys(&self.enrolled, &state.trust.enrolled).map(|machine| machine.name().clone()));
        let standbys = changed_keys(&self.standbys, &state.standbys)
            .flat_map(|id| [&self.standbys, &state.standbys].map(|all| all.get(id)));
        due.extend(standbys.flatten().map(|standby| standby.node.clone()));
        let standbys = state.standbys.clone();
        *self = Self { nodes: state.nodes.clone(), enrolled: state.trust.enrolled.clone(), standbys, unusual };
        due
    }
}
