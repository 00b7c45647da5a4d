use std::cmp::Reverse;
use std::collections::BinaryHeap;

use icefield_spec::ReplicaIndex;

use super::group::Group;
use super::id::{NodeId, ReplicaKey};
use super::place::pin_of;
use super::state::State;

/// The cost of evicting replicas from a node. Less is better; the fields are compared in order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct EvictionCost {
    /// The highest priority among the evicted replicas.
    priority: i32,
    replicas: usize,
    /// The sum of the evicted replicas' shares of the node, in millionths.
    share: i64,
}

/// Places the replicas `indexes` of `group` by evicting others of lower priority, at the least cost. Returns the evicted
/// replicas.
pub(super) fn place_with_preemption(state: &mut State, group: &Group, indexes: Vec<ReplicaIndex>) -> Vec<ReplicaKey> {
    let mut evicted = Vec::new();
    let mut free = Vec::new();
    for index in indexes {
        match pin_of(state, group, index) {
            Some(node) => evicted.extend(evict_and_place(state, group, index, node).unwrap_or_default()),
            None if group.demand.pins.contains_key(&index) => {}
            None => free.push(index),
        }
    }
    let mut free = free.into_iter().peekable();
    if free.peek().is_none() {
        return evicted;
    }
    let mut nodes: Vec<NodeId> = state.world.schedulable_nodes().to_vec();
    for rule in group.hard.iter().filter(|rule| !rule.helped_by_eviction() && !rule.may_admit_later()) {
        rule.retain_admitted(state, &mut nodes);
    }
    // A node may refuse because of replicas elsewhere. It can admit one after others were placed, so it is tried again.
    let mut later = nodes;
    while !later.is_empty() {
        let before = free.len();
        let mut heap: BinaryHeap<Reverse<(EvictionCost, u32)>> = BinaryHeap::new();
        let mut refused = Vec::new();
        for node in later {
            match eviction_cost(state, group, node) {
                Some(cost) => heap.push(Reverse((cost, state.world.rank(node)))),
                None => refused.push(node),
            }
        }
        while let (Some(Reverse((stored, rank))), Some(index)) = (heap.pop(), free.peek().copied()) {
            let node = state.world.order()[rank as usize];
            match eviction_cost(state, group, node) {
                None => refused.push(node),
                Some(true_cost) if true_cost > stored => heap.push(Reverse((true_cost, rank))),
                Some(_) => {
                    evicted.extend(evict_and_place(state, group, index, node).unwrap_or_default());
                    free.next();
                    match eviction_cost(state, group, node) {
                        Some(cost) => heap.push(Reverse((cost, rank))),
                        None => refused.push(node),
                    }
                }
            }
        }
        if free.len() == before || free.len() == 0 {
            break;
        }
        later = refused;
    }
    evicted
}

/// Returns the cost of evicting enough replicas for one more on `node`, or `None` if evicting all lower priorities does not
/// help.
fn eviction_cost(state: &mut State, group: &Group, node: NodeId) -> Option<EvictionCost> {
    let savepoint = state.savepoint();
    let victims = evict_lower(state, group, node);
    let cost = victims.map(|victims| {
        let of = |key: &ReplicaKey| state.world.group_of(*key);
        EvictionCost {
            priority: victims.iter().filter_map(|key| Some(of(key)?.demand.priority)).max().unwrap_or(i32::MIN),
            replicas: victims.len(),
            share: victims.iter().filter_map(|key| Some(of(key)?.share_of(&state.world, node))).sum(),
        }
    });
    state.undo_to(savepoint);
    cost
}

/// Places a replica of `group` on `node` and returns the replicas that were evicted for it. Returns `None` if the node cannot
/// admit it.
fn evict_and_place(state: &mut State, group: &Group, index: ReplicaIndex, node: NodeId) -> Option<Vec<ReplicaKey>> {
    let savepoint = state.savepoint();
    let Some(victims) = evict_lower(state, group, node) else {
        state.undo_to(savepoint);
        return None;
    };
    state.put(ReplicaKey { service: group.service, index }, node, &[]);
    Some(victims)
}

/// Evicts as few replicas of lower priority from `node` as are needed to admit one of `group`, the lowest first.
/// Returns them, or `None` if the node cannot admit one.
fn evict_lower(state: &mut State, group: &Group, node: NodeId) -> Option<Vec<ReplicaKey>> {
    let order = |state: &State, key: &ReplicaKey| {
        let of = state.world.group_of(*key)?;
        let lower = of.demand.priority < group.demand.priority;
        lower.then(|| (of.demand.priority, Reverse(of.share_of(&state.world, node)), Reverse(key.index), *key))
    };
    let mut lower: Vec<_> = state.on_node(node).iter().filter_map(|key| order(state, key)).collect();
    lower.sort_unstable_by(|a, b| {
        let name = |key: &ReplicaKey| &state.world.service(key.service).name;
        (a.0, a.1, a.2, name(&a.3)).cmp(&(b.0, b.1, b.2, name(&b.3)))
    });
    let mut taken = Vec::new();
    for (.., key) in lower {
        if group.passes_hard_rules(state, node) {
            break;
        }
        taken.extend(state.unbind(key).map(|binding| (key, binding)));
    }
    if !group.passes_hard_rules(state, node) {
        return None;
    }
    // Some evictions may have been unnecessary. Undo those, starting with the most important replicas.
    let mut victims = Vec::new();
    for (key, binding) in taken.into_iter().rev() {
        state.put_as_is(key, binding.clone());
        if !group.passes_hard_rules(state, node) {
            state.unbind(key);
            state.hold_transient_if_current(key, node);
            victims.push(key);
        }
    }
    group.passes_hard_rules(state, node).then_some(victims)
}

#[cfg(test)]
mod tests {
    use icefield_spec::Cpu;
    use icefield_spec::ReplicaIndex;
    use insta::assert_snapshot;

    use crate::examples::{solved, three, with};

    #[test]
    fn lower_priorities_are_preempted_at_minimum_cost() {
        let mut fleet = three();
        let sized = |priority, count: u32, cpu| {
            with(|demand| {
                demand.priority = priority;
                demand.indexes = ReplicaIndex::first(count).collect();
                demand.cpu = Cpu::from_millis(cpu);
            })
        };
        fleet.add_service("low", [sized(0, 2, 2000)]).add_service("mid", [sized(5, 3, 1800)]);
        fleet.add_service("tiny", [sized(0, 2, 200)]);
        fleet.put("low/0", "n1", "one", &[]).put("low/1", "n2", "one", &[]).put("tiny/0", "n1", "one", &[]);
        fleet.put("mid/0", "n1", "one", &[]).put("mid/1", "n2", "one", &[]).put("mid/2", "n3", "one", &[]);
        fleet.put("tiny/1", "n3", "one", &[]);
        fleet.add_service("high", [sized(10, 2, 2000)]);
        assert_snapshot!(solved(&fleet), @"
        high/0 → n3: new replica
        high/1 → n1: new replica
        low/0 leaves n1: preempted by high, which has a higher priority, and no other node can take it
        low/0 nowhere:
          cpu excludes 3 (n1 n2 n3): free up 1800m cpu on n2, or add a node like n2
        ");
    }
}
