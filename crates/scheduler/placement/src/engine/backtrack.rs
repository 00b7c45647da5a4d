use std::cmp::Reverse;

use super::group::Group;
use super::id::{NodeId, ReplicaKey};
use super::improve::satisfies_hard_rules;
use super::service::Binding;
use super::state::State;

/// The maximum number of replicas for exhaustive search, which is intractable beyond it.
const MAX_REPLICAS: usize = 40;

/// The maximum number of placements that are tried in one search.
const STEP_BUDGET: usize = 5_000;

/// Places all of `missing` by backtracking over them and `may_move`. Returns false, with the state unchanged, if no solution is found
/// within the budget. Scarce resources prune the search quickly.
pub(super) fn place_all(state: &mut State, missing: &[ReplicaKey], may_move: &[ReplicaKey]) -> bool {
    if missing.len() + may_move.len() > MAX_REPLICAS {
        return false;
    }
    let savepoint = state.savepoint();
    let mut items: Vec<SearchItem> = Vec::new();
    for key in missing.iter().chain(may_move) {
        let previous = state.unbind(*key);
        let node = previous.as_ref().map(|binding| binding.node);
        let held_on = node.filter(|node| state.hold_transient_if_current(*key, *node));
        items.push(SearchItem { key: *key, previous, held_on, feasible_nodes: 0, size: 0 });
    }
    for item in &mut items {
        let Some(group) = state.world.group_of(item.key) else { continue };
        let pinned = group.demand.pins.contains_key(&item.key.index);
        item.feasible_nodes = if pinned { 1 } else { group.candidates(state, false).len() };
        item.size = state.world.typical_share(&group.need);
    }
    // Replicas with the fewest possible nodes come first. Identical replicas follow one another.
    let name = |item: &SearchItem| state.world.service(item.key.service).name.clone();
    items.sort_by_key(|item| (item.feasible_nodes, Reverse(item.size), name(item), item.key.index));
    let mut steps = STEP_BUDGET;
    // A replica that was placed later may violate a rule of an earlier one, so check all of them.
    let placed = place_from(state, &items, 0, None, &mut steps)
        && items.iter().all(|item| satisfies_hard_rules(state, item.key));
    if !placed {
        state.undo_to(savepoint);
    }
    placed
}

/// A replica to place on any node.
struct SearchItem {
    key: ReplicaKey,
    /// The replica's previous binding, if any.
    previous: Option<Binding>,
    /// The replica's source node, which holds its transient resources unless it is placed there again.
    held_on: Option<NodeId>,
    /// The number of feasible nodes.
    feasible_nodes: usize,
    /// The share of the whole fleet that the replica needs.
    size: i64,
}

/// Places `items[at..]` in at most `steps` steps. `before` is the node of the replica before.
fn place_from(state: &mut State, items: &[SearchItem], at: usize, before: Option<NodeId>, steps: &mut usize) -> bool {
    let Some(item) = items.get(at) else { return true };
    let Some(group) = state.world.group_of(item.key).cloned() else { return false };
    let mut nodes = candidates(state, &group, item);
    if let Some(pin) = group.pinned_node(state, item.key.index) {
        nodes.retain(|node| *node == pin);
    }
    // Identical new replicas are interchangeable, so only one order of them is tried.
    let alike = |other: &SearchItem| {
        let same = state.world.group_of(other.key).is_some_and(|of| std::sync::Arc::ptr_eq(of, &group));
        let free = |key: ReplicaKey| !group.demand.pins.contains_key(&key.index);
        same && other.previous.is_none() && item.previous.is_none() && free(item.key) && free(other.key)
    };
    if at > 0 && alike(&items[at - 1]) {
        nodes.retain(|node| before.is_none_or(|before| state.world.rank(*node) >= state.world.rank(before)));
    }
    // Try the replica's previous node first.
    let is_back = |node: NodeId| item.previous.as_ref().filter(|previous| previous.node == node);
    nodes.sort_by_key(|node| is_back(*node).is_none());
    for node in nodes {
        if *steps == 0 {
            return false;
        }
        *steps -= 1;
        let savepoint = state.savepoint();
        if item.held_on == Some(node) {
            state.release_transient(item.key, node);
        }
        // On its previous node the replica keeps its ports. With other ports it would have to restart.
        state.put(item.key, node, is_back(node).map_or(&[], |previous| &previous.ports));
        if place_from(state, items, at + 1, Some(node), steps) {
            return true;
        }
        state.undo_to(savepoint);
    }
    false
}

/// Returns the nodes that admit the replica, without counting what it still needs on the node that it leaves.
fn candidates(state: &mut State, group: &Group, item: &SearchItem) -> Vec<NodeId> {
    let savepoint = state.savepoint();
    if let Some(node) = item.held_on {
        state.release_transient(item.key, node);
    }
    let nodes = group.candidates(state, true);
    state.undo_to(savepoint);
    nodes
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Bytes, Condition, Cpu, ReplicaIndex};

    use super::*;
    use crate::examples::{three, with};
    use crate::fleet::{demand, name};

    #[test]
    fn a_replica_that_returns_needs_nothing_twice() {
        let mut fleet = three();
        fleet.objective.transient.insert("memory".into());
        let on = |disk: &str, cores: u64, gib: u64| {
            let mut demand = demand(1);
            demand.rules.require.insert("disk".into(), Condition::one_of([disk]));
            demand.cpu = Cpu::from_millis(cores * 1000);
            demand.memory = Bytes::new(gib << 30);
            demand
        };
        // n1 has no capacity for a second replica of `stays`, and n2 has capacity for `comes` only if it is alone there.
        let stays = on("ssd", 1, 6);
        let comes = on("hdd", 4, 1);
        fleet.add_service("stays", [stays]).put("stays/0", "n1", "one", &[]);
        fleet.add_service("goes", [with(|_| ())]).put("goes/0", "n2", "one", &[]);
        fleet.add_service("comes", [comes]);
        let mut state = fleet.engine().build();
        state.begin();
        let key = |service| ReplicaKey {
            service: state.world.find_service(&name(service)).unwrap(),
            index: ReplicaIndex::new(0),
        };
        let stays = key("stays");
        let goes = key("goes");
        let comes = key("comes");
        assert!(place_all(&mut state, &[comes], &[stays, goes]));
        let node = |key| state.binding(key).map(|binding| state.world.name(binding.node).as_str());
        assert_eq!([node(stays), node(goes), node(comes)], [Some("n1"), Some("n1"), Some("n2")]);
    }
}
