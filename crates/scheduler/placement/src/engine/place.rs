use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_spec::ReplicaIndex;

use super::eviction_reason::{EvictionReason, Evictions};
use super::group::Group;
use super::id::{NodeId, ReplicaKey, ServiceId};
use super::placement_order::{FeasibleNodeCounts, PlacementOrder};
use super::queue::{Queue, best_node};
use super::settle::evict_affinity_violations;
use super::state::State;
use super::{gang, preempt};
use crate::rules::AppliesTo;

/// Up to this many identical replicas, finding the best node for each one separately is cheaper than building a queue.
const QUEUE_THRESHOLD: usize = 2;

/// The maximum number of times that replicas which depend on other services are placed again because those have moved.
const MAX_ROUNDS: usize = 4;

/// Places the pending replicas group by group, preempting lower priorities where needed. Records the reasons in `evictions`.
pub(crate) fn place(state: &mut State, evictions: &mut Evictions) {
    let mut dependents: BTreeSet<ServiceId> = state.work_queue.services.clone();
    for _ in 0..MAX_ROUNDS {
        let missing = state.work_queue.unplaced.iter().chain(evictions.keys()).copied();
        let pending = missing.filter(|key| state.binding(*key).is_none()).collect();
        place_all(state, pending, evictions);
        for key in evictions.keys() {
            dependents.extend(&state.world.service(key.service).referenced_by);
        }
        if !evict_affinity_violations(state, &dependents, evictions) {
            break;
        }
    }
}

fn place_all(state: &mut State, pending: BTreeSet<ReplicaKey>, evictions: &mut Evictions) {
    let mut groups: BTreeMap<(ServiceId, u32), Vec<ReplicaIndex>> = BTreeMap::new();
    let mut order: BTreeSet<(PlacementOrder, ServiceId, u32)> = BTreeSet::new();
    let mut choices = FeasibleNodeCounts::default();
    let mut add =
        |state: &State, order: &mut BTreeSet<_>, groups: &mut BTreeMap<_, Vec<ReplicaIndex>>, key: ReplicaKey| {
            let service = state.world.service(key.service);
            let Some(group) = service.replica(key.index).map(|replica| replica.group) else { return };
            let indexes = groups.entry((key.service, group)).or_insert_with(|| {
                order.insert((
                    PlacementOrder::new(state, &service.groups[group as usize], &mut choices),
                    key.service,
                    group,
                ));
                Vec::new()
            });
            indexes.push(key.index);
        };
    for key in pending {
        add(state, &mut order, &mut groups, key);
    }
    let mut retries = Vec::new();
    let mut any_evicted = false;
    while let Some((_, service, at)) = order.pop_first() {
        let Some(mut indexes) = groups.remove(&(service, at)) else { continue };
        indexes.sort_unstable();
        let group = Arc::clone(&state.world.service(service).groups[at as usize]);
        let left = place_group(state, &group, indexes);
        if left.is_empty() {
            continue;
        }
        retries.push((Arc::clone(&group), left.clone()));
        if group.demand.optional || !state.has_lower_priority(group.demand.priority) {
            continue;
        }
        let victims = match group.demand.rules.gang {
            true => gang::place_with_preemption(state, &group, &left),
            false => preempt::place_with_preemption(state, &group, left),
        };
        for victim in victims {
            any_evicted = true;
            evictions.entry(victim).or_insert(EvictionReason::Preempted(service));
            add(state, &mut order, &mut groups, victim);
        }
    }
    if !any_evicted {
        let may_change = |group: &Group| {
            group.hard.iter().any(|rule| rule.may_admit_later() || rule.applies_to() == AppliesTo::AllOncePlaced)
        };
        retries.retain(|(group, _)| may_change(group));
    }
    place_again(state, retries);
}

/// Tries the groups again, since later placements or evictions may have freed capacity, until nothing changes any more.
fn place_again(state: &mut State, mut groups: Vec<(Arc<Group>, Vec<ReplicaIndex>)>) {
    let mut any = true;
    while std::mem::take(&mut any) {
        for (group, indexes) in &mut groups {
            indexes.retain(|index| state.binding(ReplicaKey { service: group.service, index: *index }).is_none());
            let before = indexes.len();
            if before > 0 {
                *indexes = place_group(state, group, std::mem::take(indexes));
                any |= indexes.len() < before;
            }
        }
    }
}

/// Places the replicas `indexes` of `group`. Returns the indexes that did not fit.
fn place_group(state: &mut State, group: &Arc<Group>, indexes: Vec<ReplicaIndex>) -> Vec<ReplicaIndex> {
    match group.demand.rules.gang {
        true if gang::place(state, group, &indexes) => Vec::new(),
        true => indexes,
        false => place_each(state, group, indexes),
    }
}

/// Same as [`place_group`] for as many of the replicas as possible, even if they are a gang.
pub(super) fn place_each(state: &mut State, group: &Arc<Group>, indexes: Vec<ReplicaIndex>) -> Vec<ReplicaIndex> {
    for rule in &group.hard {
        rule.prepare(state);
    }
    let key = |index: ReplicaIndex| ReplicaKey { service: group.service, index };
    let (pinned, free): (Vec<ReplicaIndex>, Vec<ReplicaIndex>) =
        indexes.into_iter().partition(|index| group.demand.pins.contains_key(index));
    let mut left = Vec::new();
    for index in pinned {
        match pin_of(state, group, index).filter(|node| group.passes_hard_rules(state, *node)) {
            Some(node) => state.put(key(index), node, &[]),
            None => left.push(index),
        }
    }
    let mut free = free.into_iter();
    if free.len() <= QUEUE_THRESHOLD {
        while let Some(node) = (free.len() > 0).then(|| best_node(state, group)).flatten() {
            state.put(key(free.next().unwrap_or_default()), node, &[]);
        }
    } else {
        let mut queue = Queue::new(state, group);
        // The group's replicas are identical: if one fits nowhere, none does.
        while let Some(node) = (free.len() > 0).then(|| queue.best(state)).flatten() {
            state.put(key(free.next().unwrap_or_default()), node, &[]);
            queue.update_best(state);
        }
    }
    left.extend(free);
    left
}

/// Returns the node that a replica is pinned to, if that node is known.
pub(super) fn pin_of(state: &State, group: &Group, index: ReplicaIndex) -> Option<NodeId> {
    state.world.find_node(group.demand.pins.get(&index)?)
}
