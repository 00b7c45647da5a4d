use icefield_placement::{Acceptance, Host};
use icefield_spec::{FleetNode, Name};

use crate::State;
use crate::state::NodeRecord;

/// The treatment of nodes that are declared and have not joined yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnjoinedNodes {
    /// They are left out.
    Absent,
    /// They count as if they had joined without replicas, to show the placement after they have joined.
    Expected,
}

/// Describes a declared node for the placement engine. Returns `None` if the node has not joined, or was removed.
pub(super) fn host(state: &State, node: &FleetNode<'_>, joining: UnjoinedNodes) -> Option<Host> {
    let mut host = Host::ready(node);
    let Some(record) = state.nodes.get(&node.name).filter(|record| !record.removed) else {
        return (joining == UnjoinedNodes::Expected).then_some(host);
    };
    if let Some(ports) = record.capacity.ports {
        host.ports = ports;
    }
    host.labels = state.labels(node);
    host.labels.extend(state.avoided(&node.name).map(|level| (super::risks::LABEL.to_owned(), level.to_string())));
    host.drivers = Some(record.drivers.iter().cloned().collect());
    host.acceptance = acceptance(state, &node.name, record);
    Some(host)
}

/// Returns the kind of replicas that a node which has joined accepts.
///
/// The engine does not move the replicas of a draining node: they leave step by step, see [`super::drain`]. If the node
/// is lost as well, its replicas serve nobody, and all leave at once.
pub(super) fn acceptance(state: &State, node: &Name, record: &NodeRecord) -> Acceptance {
    if record.lost && record.draining {
        Acceptance::Evicting
    } else if record.lost {
        Acceptance::Lost
    } else if record.draining {
        Acceptance::Draining
    } else if record.cordoned {
        Acceptance::Cordoned
    } else if state.troubles.has_full_disk(node) {
        Acceptance::Full
    } else {
        Acceptance::Ready
    }
}
