//! The ring in which nodes watch each other, and the nodes that others could not reach.

use std::collections::BTreeMap;

use icefield_api::{AgentUrl, StateVersion, WatchedNode};
use icefield_spec::{Name, Revision, Timestamp};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::Observations;
use crate::State;
use crate::state::NodeRecord;

/// The leader's view of connectivity between nodes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reachability {
    /// The nodes that are not lost, by the hash of their names. Neighbours by name often share a rack, and would fail together.
    ring: BTreeMap<Revision, Name>,
    /// The node records that the ring was built from, and their state version.
    nodes: OrdMap<Name, NodeRecord>,
    basis: StateVersion,
    /// The nodes that no peer could reach and that have sent no heartbeat since, each with the time of detection.
    unreachable: BTreeMap<Name, Timestamp>,
}

impl Reachability {
    pub(crate) fn is_unreachable(&self, node: &Name) -> bool {
        self.unreachable.contains_key(node)
    }

    pub(crate) fn unreachable(&self) -> impl Iterator<Item = &Name> {
        self.unreachable.keys()
    }

    fn update_ring(&mut self, state: &State) {
        if std::mem::replace(&mut self.basis, state.basis) == state.basis {
            return;
        }
        for item in self.nodes.diff(&state.nodes) {
            let (node, is_member) = match item {
                DiffItem::Update { old, new } if is_in_ring(old.1) == is_in_ring(new.1) => continue,
                DiffItem::Add(node, record) | DiffItem::Update { new: (node, record), .. } => {
                    (node, is_in_ring(record))
                }
                DiffItem::Remove(node, _) => (node, false),
            };
            match is_member {
                true => self.ring.insert(Revision::of(node), node.clone()),
                false => self.ring.remove(&Revision::of(node)),
            };
        }
        self.nodes = state.nodes.clone();
    }

    /// Returns the other nodes, beginning with the one after `node`.
    fn after<'a>(&'a self, node: &'a Name) -> impl Iterator<Item = &'a Name> {
        let place = Revision::of(node);
        self.ring
            .range(place..)
            .chain(self.ring.range(..place))
            .map(|(_, other)| other)
            .filter(move |other| *other != node)
    }
}

/// A node behind NAT responds to no probe, so only its lease shows that it has failed.
const fn is_in_ring(node: &NodeRecord) -> bool {
    !node.lost && !node.link.behind_nat
}

impl Observations {
    /// Updates the ring, and forgets unreachable nodes that have since been lost or sent a heartbeat.
    pub(crate) fn update_reachability(&mut self, state: &State) {
        self.reachability.update_ring(state);
        let mut unreachable = std::mem::take(&mut self.reachability.unreachable);
        unreachable.retain(|node, since| {
            state.nodes.get(node).is_some_and(|record| !record.lost)
                && self.nodes.get(node).is_none_or(|observed| self.confirmed_at(observed) < *since)
        });
        self.reachability.unreachable = unreachable;
    }

    /// Returns the peer whose reachability `node` must monitor.
    pub fn watched_by(&self, state: &State, node: &Name) -> Option<WatchedNode> {
        let watched = self.reachability.after(node).next()?;
        let api: AgentUrl = state.nodes.get(watched)?.api.parse().ok()?;
        Some(WatchedNode { node: watched.clone(), api })
    }

    /// Returns true if `watcher` watches `node`, or did before a few other nodes joined.
    pub fn may_report(&self, watcher: &Name, node: &Name) -> bool {
        self.reachability.after(watcher).take(8).any(|watched| watched == node)
    }

    /// Returns up to `count` nodes that can check the report of `watcher` that `node` is unreachable.
    pub fn witnesses(&self, node: &Name, watcher: &Name, count: usize) -> Vec<Name> {
        let is_fit = |other: &&Name| *other != watcher && !self.health().is_suspect(other.as_str());
        self.reachability.after(node).take(count + 32).filter(is_fit).take(count).cloned().collect()
    }

    /// Records that several machines have tried a handshake with `node` after `since`, and none got a response.
    pub fn set_unreachable(&mut self, node: &Name, since: Timestamp, now: Timestamp) {
        self.reachability.unreachable.insert(node.clone(), since);
        self.bump_index(now);
    }
}
