use std::collections::{BTreeSet, HashMap};

use super::change_log::ChangeLog;
use super::id::NodeId;
use super::state::State;
use crate::rules::{Fill, SoftRule};

/// The capacity of the LRU cache of indexes.
const CACHE_CAPACITY: usize = 64;

/// For each requested replica size, the nodes that fit one more such replica, cheapest first. This finds the best node for a single replica
/// without scanning all nodes.
///
/// An index is updated lazily, from the nodes that changed since its last use.
#[derive(Debug, Default)]
pub(crate) struct FitIndexes {
    orders: HashMap<Fill, FitIndex>,
    log: ChangeLog,
    /// The [generation](crate::engine::World::generation) of the world that the ranks belong to.
    generation: u64,
    last_used: u64,
}

#[derive(Debug, Default)]
pub(crate) struct FitIndex {
    /// For each node that fits a replica: the replica's cost there, and the node's rank.
    order: BTreeSet<(i64, u32)>,
    /// Each node's entry in `order`.
    entries: Vec<Option<(i64, u32)>>,
    /// The sequence number of the last change applied to this index.
    synced_sequence: u64,
    last_used: u64,
}

impl FitIndexes {
    /// Records that `node` has changed.
    pub(crate) fn changed(&mut self, node: NodeId) {
        if !self.orders.is_empty() {
            self.log.record_change(node);
        }
    }

    /// Returns the up-to-date index for replicas of this size.
    pub(crate) fn order(&mut self, state: &State, size: &Fill) -> &FitIndex {
        if self.generation != state.world.generation() {
            self.generation = state.world.generation();
            self.orders.clear();
        }
        self.last_used += 1;
        if !self.orders.contains_key(size) {
            if self.orders.len() >= CACHE_CAPACITY {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "no two values of `asked` are equal, so the order does not matter"
                )]
                let oldest = self.orders.iter().min_by_key(|(_, order)| order.last_used).map(|(size, _)| size.clone());
                if let Some(oldest) = oldest {
                    self.orders.remove(&oldest);
                }
            }
            self.orders.insert(size.clone(), FitIndex::default());
        }
        let order = self.orders.entry(size.clone()).or_default();
        // If many entries have changed, sorting all of them is faster than moving each one.
        if order.entries.is_empty() || self.log.since(order.synced_sequence).count() > state.world.order().len() / 4 {
            order.rebuild(state, size);
        } else {
            for node in self.log.since(order.synced_sequence) {
                order.update(state, size, node);
            }
        }
        order.synced_sequence = self.log.now();
        order.last_used = self.last_used;
        order
    }
}

impl FitIndex {
    fn rebuild(&mut self, state: &State, size: &Fill) {
        self.entries = vec![None; state.world.nodes.len()];
        let mut order = Vec::new();
        for node in state.world.schedulable_nodes() {
            self.entries[node.at()] = entry(state, size, *node);
            order.extend(self.entries[node.at()]);
        }
        order.sort_unstable();
        self.order = order.into_iter().collect();
    }

    fn update(&mut self, state: &State, size: &Fill, node: NodeId) {
        let after = if state.world.is_schedulable(node) { entry(state, size, node) } else { None };
        let before = std::mem::replace(&mut self.entries[node.at()], after);
        if before != after {
            if let Some(before) = before {
                self.order.remove(&before);
            }
            self.order.extend(after);
        }
    }

    /// Returns what a replica costs on each node, with the node's rank: the cheapest first, then by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (i64, u32)> {
        self.order.iter().copied()
    }
}

fn entry(state: &State, size: &Fill, node: NodeId) -> Option<(i64, u32)> {
    size.fits(state, node).then(|| (-size.points(state, node), state.world.rank(node)))
}
