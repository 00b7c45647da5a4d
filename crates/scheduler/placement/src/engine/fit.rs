use std::collections::{BTreeMap, BTreeSet};

use icefield_optimizer as search;

use super::backtrack;
use super::eviction_reason::{EvictionReason, Evictions};
use super::id::{ReplicaKey, ServiceId};
use super::improve::apply;
use super::lower::{Purpose, lower};
use super::state::State;

/// The repacking budget, in search steps per replica and per node.
const STEP_BUDGET: u64 = 100;

/// The largest fleet that is repacked. In larger ones the search would take too long, so replicas that do not fit stay pending.
const MAX_REPLICAS: usize = 5_000;
const MAX_NODES: usize = 500;

/// Repacks nodes to place replicas that are pending only because of fragmentation, moving as few running replicas as possible. Returns true
/// if the placement changed.
pub(super) fn fit(state: &mut State, evictions: &mut Evictions) -> bool {
    let services = state.world.services.iter();
    let replicas: usize = services.map(|service| service.replicas.len()).sum();
    if replicas > MAX_REPLICAS || state.world.order().len() > MAX_NODES {
        return false;
    }
    let missing = blocked_by_others(state, evictions);
    !missing.is_empty() && (search_repacking(state, evictions) || search_exhaustively(state, &missing, evictions))
}

fn search_repacking(state: &mut State, evictions: &mut Evictions) -> bool {
    let Some(lowered) = lower(state, Purpose::Fit) else { return false };
    let Ok(start) = search::State::new(&lowered.problem, &lowered.layout).map(|start| start.cost()) else {
        return false;
    };
    let steps = STEP_BUDGET * (lowered.replicas.len() + lowered.nodes.len()) as u64;
    let effort = search::Effort { seed: 0, threads: 1, steps: Some(steps), stop: &|| false, spent: None };
    let Ok(found) = search::improve(&lowered.problem, &lowered.layout, &effort, &mut |_| ()) else { return false };
    if found.cost.unplaced >= start.unplaced {
        return false;
    }
    let layout = prefer_lowest_indexes(&lowered.problem, found.assignment);
    apply(state, &lowered, &layout, evictions, &EvictionReason::Repacked)
}

/// Tries to move only the replicas that were placed in this decision; if that fails, moves running ones too.
fn search_exhaustively(state: &mut State, missing: &[ReplicaKey], evictions: &mut Evictions) -> bool {
    let mut new = Vec::new();
    let mut running = Vec::new();
    for service in (0..state.world.services.len()).map(ServiceId::new) {
        for replica in state.world.service(service).replicas.iter().filter(|replica| replica.binding.is_some()) {
            let key = ReplicaKey { service, index: replica.index };
            let pinned = state.world.group_of(key).is_none_or(|group| group.demand.pins.contains_key(&key.index));
            match replica.current_node {
                _ if pinned => {}
                None => new.push(key),
                Some(_) => running.push(key),
            }
        }
    }
    if backtrack::place_all(state, missing, &new) {
        return true;
    }
    if running.is_empty() {
        return false;
    }
    let before: Vec<_> = running.iter().map(|key| (*key, state.binding(*key).map(|binding| binding.node))).collect();
    new.extend(running);
    if !backtrack::place_all(state, missing, &new) {
        return false;
    }
    for (key, node) in before {
        if state.binding(key).map(|binding| binding.node) != node {
            evictions.entry(key).or_insert(EvictionReason::Repacked);
        }
    }
    true
}

/// Rearranges `layout` so that, among identical new replicas, those with the lowest indexes are the ones that are placed.
fn prefer_lowest_indexes(problem: &search::Problem, mut layout: Vec<Option<u32>>) -> Vec<Option<u32>> {
    let mut alike: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    for (at, replica) in problem.replicas.iter().enumerate().filter(|(_, replica)| replica.start.is_none()) {
        alike.entry(replica.kind).or_default().push(at);
    }
    for replicas in alike.into_values() {
        let mut nodes: Vec<Option<u32>> = replicas.iter().map(|at| layout[*at]).collect();
        // The sort is stable, so placed replicas keep their order.
        nodes.sort_by_key(Option::is_none);
        for (at, node) in replicas.into_iter().zip(nodes) {
            layout[at] = node;
        }
    }
    layout
}

/// Returns the replicas that are pending only because other replicas block them.
fn blocked_by_others(state: &State, evictions: &Evictions) -> Vec<ReplicaKey> {
    let unplaced =
        state.work_queue.unplaced.iter().chain(evictions.keys()).filter(|key| state.binding(**key).is_none());
    let mut unplaced: BTreeSet<ReplicaKey> = unplaced.copied().collect();
    unplaced.retain(|key| {
        let group = state.world.group_of(*key);
        group.is_some_and(|group| !group.demand.optional && group.is_blocked_by_others(state, key.index))
    });
    unplaced.into_iter().collect()
}
