use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{ReplicaIndex, ServiceName};

use super::eviction_reason::{EvictionReason, Evictions};
use super::id::{NodeId, ReplicaKey, ServiceId};
use super::service::Binding;
use super::state::State;
use crate::rules::{AppliesTo, HardRule, Pin};
use crate::{Placement, Schedulability};

/// Evicts every replica that violates a hard rule on its node, and records the reason in `evictions`.
///
/// If not all replicas of a node or domain can stay, those with higher priority stay first, then those that need no
/// restart, then those with the lowest indexes.
pub(crate) fn settle(state: &mut State, current: &Placement, evictions: &mut Evictions) {
    for node in std::mem::take(&mut state.work_queue.port_conflicts) {
        reassign_ports(state, node, current);
        state.work_queue.port_conflicts.insert(node);
    }
    let mut eviction_candidates = eviction_candidates(state);
    // The least important first: removing them frees capacity for the more important ones.
    eviction_candidates.sort_unstable_by(|a, b| b.cmp(a));
    let mut leaving = Vec::new();
    for suspect in eviction_candidates {
        let key = suspect.key;
        let Some(binding) = state.binding(key).cloned() else { continue };
        if find_eviction_reason(state, key, binding.node, true).is_none() {
            continue;
        }
        state.unbind(key);
        match find_eviction_reason(state, key, binding.node, false) {
            Some(reason) => leaving.push((suspect, binding, reason)),
            None => {
                state.put_as_is(key, binding);
            }
        }
    }
    // Later removals may have freed capacity for replicas that were removed earlier.
    for (suspect, binding, reason) in leaving.into_iter().rev() {
        let key = suspect.key;
        if find_eviction_reason(state, key, binding.node, false).is_none() {
            state.put_as_is(key, binding);
        } else {
            state.hold_transient(key, binding.node);
            evictions.insert(key, EvictionReason::ViolatesRule(with_revision_change(state, key, current, reason)));
        }
    }
    assign_missing_ports(state, current, evictions);
}

/// A candidate for eviction. Those that sort first are evicted last.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct EvictionCandidate {
    priority: Reverse<i32>,
    outdated: bool,
    index: ReplicaIndex,
    service: ServiceName,
    key: ReplicaKey,
}

impl EvictionCandidate {
    fn new(state: &State, key: ReplicaKey) -> Self {
        Self {
            priority: Reverse(state.world.group_of(key).map_or(0, |group| group.demand.priority)),
            outdated: state.work_queue.outdated.contains(&key),
            index: key.index,
            service: state.world.service(key.service).name.clone(),
            key,
        }
    }
}

/// Returns all replicas that may violate a rule.
fn eviction_candidates(state: &State) -> Vec<EvictionCandidate> {
    let mut keys: BTreeSet<ReplicaKey> = BTreeSet::new();
    for node in &state.work_queue.nodes {
        keys.extend(state.on_node(*node));
    }
    for service in &state.work_queue.services {
        let placed = state.world.service(*service).replicas.iter().filter(|replica| replica.binding.is_some());
        keys.extend(placed.map(|replica| ReplicaKey { service: *service, index: replica.index }));
    }
    keys.extend(state.work_queue.outdated.iter().filter(|key| state.binding(**key).is_some()));
    keys.into_iter().map(|key| EvictionCandidate::new(state, key)).collect()
}

/// Returns the reason why a replica cannot be on `node`, if there is one. `counted` tells whether the replica is
/// counted there now; the reason may then be empty.
fn find_eviction_reason(state: &State, key: ReplicaKey, node: NodeId, counted: bool) -> Option<String> {
    let group = state.world.group_of(key)?;
    if let Some(pinned) = group.demand.pins.get(&key.index) {
        let pin = Pin::new(pinned, &state.world);
        if !pin.admits(state, node) {
            return Some(pin.eviction_reason(state, node));
        }
    }
    // A counted replica conflicts with itself, so every counting rule appears violated. The real reason is determined once it is no longer
    // counted.
    let broken = group.violated_rule(state, node)?;
    Some(if counted { String::new() } else { broken.eviction_reason(state, node) })
}

/// Returns `reason`, preceded by the change of revision if that is the cause.
fn with_revision_change(state: &State, key: ReplicaKey, current: &Placement, reason: String) -> String {
    let service = state.world.service(key.service);
    let (Some(before), Some(group)) = (current.at(&service.name, key.index), state.world.group_of(key)) else {
        return reason;
    };
    let leaves = state
        .world
        .find_node(&before.node)
        .is_none_or(|node| state.world.schedulability(node) > Schedulability::Draining);
    match group.demand.revision {
        after if after != before.revision && !leaves => {
            format!("revision {} → {}: {reason}", before.revision.short(), after.short())
        }
        _ => reason,
    }
}

/// Assigns the ports of a node's replicas again. Replicas that sort first as [`EvictionCandidate`]s choose first.
fn reassign_ports(state: &mut State, node: NodeId, current: &Placement) {
    let keys = state.on_node(node).to_vec();
    for key in &keys {
        state.unbind(*key);
    }
    // Rate each replica while it is alone on the node: whether it needs a restart must not depend on the order in which
    // the replicas became known.
    let alone = |key: ReplicaKey| {
        state.place_as_current(key, current);
        let suspect = EvictionCandidate::new(state, key);
        state.unbind(key);
        suspect
    };
    let mut there: Vec<EvictionCandidate> = keys.into_iter().map(alone).collect();
    there.sort_unstable();
    for suspect in there {
        state.place_as_current(suspect.key, current);
    }
}

/// Gives the remaining replicas the ports that they lack. This is the last step, so that no newly chosen port is one
/// that another replica keeps.
fn assign_missing_ports(state: &mut State, current: &Placement, evictions: &mut Evictions) {
    let incomplete = state
        .work_queue
        .outdated
        .iter()
        .filter(|key| state.binding(**key).is_some_and(|binding| binding.ports.contains(&0)));
    let mut incomplete: Vec<EvictionCandidate> = incomplete.map(|key| EvictionCandidate::new(state, *key)).collect();
    incomplete.sort_unstable();
    for suspect in incomplete {
        let key = suspect.key;
        let Some(Binding { node, ports }) = state.unbind(key) else { continue };
        match find_eviction_reason(state, key, node, false) {
            None => state.put(key, node, &ports),
            Some(reason) => {
                state.hold_transient(key, node);
                evictions.insert(key, EvictionReason::ViolatesRule(with_revision_change(state, key, current, reason)));
            }
        }
    }
}

/// Restores the current ports of replicas that ended up back on their own node after a tentative move. A port change would restart them
/// needlessly.
pub(crate) fn keep_ports(state: &mut State, current: &Placement) {
    let touched: BTreeSet<ReplicaKey> = state.touched_replicas().collect();
    let mut returned: BTreeMap<NodeId, Vec<(ReplicaKey, Binding)>> = BTreeMap::new();
    for key in &touched {
        if let (Some(binding), Some(ports)) = (state.binding(*key), state.current_ports(*key, current))
            && binding.ports != ports
        {
            returned.entry(binding.node).or_default().push((*key, Binding { node: binding.node, ports }));
        }
    }
    for (node, returned) in returned {
        // Replicas that are new on the node are allocated ports last. Fixed ports cannot be reassigned.
        let is_new = |key: &ReplicaKey| {
            let has_only_dynamic_ports = state.world.group_of(*key).is_some_and(|group| group.fixed.is_empty());
            touched.contains(key) && has_only_dynamic_ports && state.current_ports(*key, current).is_none()
        };
        let new: Vec<ReplicaKey> = state.on_node(node).iter().copied().filter(is_new).collect();
        let new: Vec<_> = new.into_iter().filter_map(|key| Some((key, state.unbind(key)?))).collect();
        for (key, _) in &returned {
            state.unbind(*key);
        }
        for (key, before) in returned.into_iter().chain(new) {
            state.put(key, node, &before.ports);
        }
    }
}

/// Evicts replicas whose affinity is unsatisfied once everything else is placed. Returns true if there were any.
pub(crate) fn evict_affinity_violations(
    state: &mut State,
    services: &BTreeSet<ServiceId>,
    evictions: &mut Evictions,
) -> bool {
    let mut any = false;
    for service in services {
        if !state.world.service(*service).groups.iter().any(|group| group.depends_on_others()) {
            continue;
        }
        let placed = state.world.service(*service).replicas.iter().filter(|replica| replica.binding.is_some());
        for index in placed.map(|replica| replica.index).collect::<Vec<_>>() {
            let key = ReplicaKey { service: *service, index };
            let Some(group) = state.world.group_of(key).cloned() else { continue };
            let Some(node) = state.binding(key).map(|binding| binding.node) else { continue };
            let neighbours = || group.hard.iter().filter(|rule| rule.applies_to() == AppliesTo::AllOncePlaced);
            if let Some(broken) = neighbours().find(|rule| !rule.admits(state, node)) {
                let reason = broken.eviction_reason(state, node);
                state.unbind(key);
                state.hold_transient(key, node);
                evictions.entry(key).or_insert(EvictionReason::ViolatesRule(reason));
                any = true;
            }
        }
    }
    any
}
