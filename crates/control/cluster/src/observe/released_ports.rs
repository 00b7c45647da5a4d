//! Delays the reuse of dynamic ports. The last process may still drain on a released port, and clients may still have its endpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_placement::{Assignment, Change, ChangeKind, ReplicaId};
use icefield_spec::{Millis, Name, Port, Timestamp};

use super::Observations;
use crate::State;

/// The minimum time for which a released port is avoided. The maximum is twice that.
const REUSE_DELAY: Millis = Millis::new(60_000);

/// The ports that this leader has recently taken from replicas.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReleasedPorts {
    by_node: BTreeMap<Name, BTreeMap<u16, ReleasedPort>>,
    expired_at: Option<Timestamp>,
}

#[derive(Debug, Clone)]
struct ReleasedPort {
    replica: ReplicaId,
    name: Name,
    at: Timestamp,
}

impl ReleasedPorts {
    /// Records the ports that `changes` release when they are applied to `state`.
    pub(crate) fn record(&mut self, state: &State, changes: &[Change], at: Timestamp) {
        for change in changes {
            let Some(before) = state.placed.get(&change.replica) else { continue };
            for (name, port) in before.ports.iter() {
                if !target(change).is_some_and(|to| holds(to, &before.node, *port)) {
                    let released = ReleasedPort { replica: change.replica.clone(), name: name.clone(), at };
                    self.by_node.entry(before.node.clone()).or_default().insert(*port, released);
                }
            }
        }
    }

    /// Forgets old releases, at most once per [`REUSE_DELAY`].
    pub(crate) fn expire(&mut self, now: Timestamp) {
        if self.expired_at.is_some_and(|at| now - at < REUSE_DELAY) {
            return;
        }
        self.expired_at = Some(now);
        self.by_node.retain(|_, ports| {
            ports.retain(|_, released| now - released.at < REUSE_DELAY);
            !ports.is_empty()
        });
    }
}

impl Observations {
    /// Revises the new dynamic ports in `changes`. A replica gets back the port that it has released, and one that another replica has
    /// released only if the node has no other.
    pub(crate) fn avoid_released_ports(&self, state: &State, changes: &mut [Change], now: Timestamp) {
        let mut simultaneous = ReleasedPorts::default();
        simultaneous.record(state, changes, now);
        let released_on =
            |node: &Name| [&self.released_ports, &simultaneous].map(|released| released.by_node.get(node));
        let mut by_node: BTreeMap<Name, Vec<(&ReplicaId, &mut Assignment)>> = BTreeMap::new();
        for Change { replica, kind, .. } in changes {
            if let ChangeKind::Place { to } | ChangeKind::Move { to, .. } | ChangeKind::Replace { to } = kind
                && released_on(&to.node).iter().any(Option::is_some)
            {
                by_node.entry(to.node.clone()).or_default().push((&*replica, to));
            }
        }
        for (node, assignments) in by_node {
            let declared = || Some(state.spec.as_ref()?.fleet_node(node.as_str())?.machine.ports);
            let reported = state.nodes.get(&node).and_then(|record| record.capacity.ports);
            let Some(range) = reported.or_else(declared) else { continue };
            let released: BTreeMap<u16, &ReleasedPort> =
                released_on(&node).into_iter().flatten().flatten().map(|(port, last)| (*port, last)).collect();
            let previous: BTreeMap<(&ReplicaId, &Name), u16> =
                released.iter().map(|(port, last)| ((&last.replica, &last.name), *port)).collect();
            let mut taken: BTreeSet<u16> = BTreeSet::new();
            taken.extend(state.placed.on_node(node.as_str()).flat_map(|(_, placed)| placed.ports.values()));
            taken.extend(assignments.iter().flat_map(|(_, to)| to.ports.values()));
            taken.extend(self.node(node.as_str()).into_iter().flat_map(|observed| &observed.foreign_ports));
            let mut unused = (range.first()..=range.last()).filter(|port| !released.contains_key(port));
            for (replica, to) in assignments {
                let Some(planned) = state.unit(&replica.service, to.revision) else { continue };
                // A replacement keeps its ports where it can, and its reason quotes the others.
                if state.placed.get(replica).is_some_and(|before| before.node == node) {
                    continue;
                }
                let claims = planned.unit.host_ports();
                for (name, port) in Arc::make_mut(&mut to.ports) {
                    if claims.get(name) != Some(&Port::Dynamic) {
                        continue;
                    }
                    let own = previous.get(&(replica, name)).copied();
                    if let Some(own) = own
                        && range.contains(own)
                        && (own == *port || taken.insert(own))
                    {
                        *port = own;
                    } else if released.contains_key(&*port) {
                        *port = unused.find(|other| !taken.contains(other)).unwrap_or(*port);
                    }
                }
            }
        }
    }
}

fn target(change: &Change) -> Option<&Assignment> {
    match &change.kind {
        ChangeKind::Place { to } | ChangeKind::Move { to, .. } | ChangeKind::Replace { to } => Some(to),
        ChangeKind::Remove { .. } => None,
    }
}

fn holds(assignment: &Assignment, node: &Name, port: u16) -> bool {
    assignment.node == *node && assignment.ports.values().any(|held| *held == port)
}
