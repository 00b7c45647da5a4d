//! Gang scheduling: the pending replicas of a group are placed all at once, or not at all.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_spec::ReplicaIndex;

use super::exclusions::MAX_EXAMPLES;
use super::group::Group;
use super::id::{NodeId, ReplicaKey};
use super::place::place_each;
use super::preempt;
use super::state::State;
use crate::Exclusion;

/// The maximum number of domains that are tried, besides that of the best node.
const MAX_DOMAINS: usize = 8;

/// Places all of `indexes` without preemption. Returns false, with the state unchanged, if they do not all fit.
pub(super) fn place(state: &mut State, group: &Arc<Group>, indexes: &[ReplicaIndex]) -> bool {
    let is_placed =
        |state: &mut State, rest: Vec<ReplicaIndex>| place_each(state, group, rest).is_empty().then_some(());
    try_domains(state, group, indexes, indexes.len() as u64, is_placed).is_some()
}

/// Places all of `indexes` by preempting lower-priority replicas, and returns the victims. Preempts nothing unless the whole gang fits.
pub(super) fn place_with_preemption(
    state: &mut State,
    group: &Arc<Group>,
    indexes: &[ReplicaIndex],
) -> Vec<ReplicaKey> {
    let evict = |state: &mut State, rest: Vec<ReplicaIndex>| {
        let left = place_each(state, group, rest);
        let evicted = preempt::place_with_preemption(state, group, left.clone());
        left.into_iter()
            .all(|index| state.binding(ReplicaKey { service: group.service, index }).is_some())
            .then_some(evicted)
    };
    try_domains(state, group, indexes, 1, evict).unwrap_or_default()
}

/// Calls `complete` with the replicas to place until it succeeds, and undoes the attempts that fail.
///
/// A gang with self-affinity ends up in the domain of its first replica, but that replica's best node may be in a domain too small for the
/// rest. So later attempts start in the domains with the most free capacity that fit at least `min` replicas.
fn try_domains<T>(
    state: &mut State,
    group: &Group,
    indexes: &[ReplicaIndex],
    min: u64,
    complete: impl Fn(&mut State, Vec<ReplicaIndex>) -> Option<T>,
) -> Option<T> {
    let (first, rest) = indexes.split_first()?;
    let savepoint = state.savepoint();
    if let Some(done) = complete(state, indexes.to_vec()) {
        return Some(done);
    }
    state.undo_to(savepoint);
    for node in domains_by_capacity(state, group, min) {
        state.put(ReplicaKey { service: group.service, index: *first }, node, &[]);
        if let Some(done) = complete(state, rest.to_vec()) {
            return Some(done);
        }
        state.undo_to(savepoint);
    }
    None
}

/// Returns the labels whose values all replicas of the group must share.
fn shared_labels<'a>(state: &'a State, group: &'a Group) -> impl Iterator<Item = &'a str> {
    let own = &state.world.service(group.service).name;
    group.demand.rules.affinity.iter().filter(move |rule| rule.service == *own).map(|rule| rule.label.as_str())
}

/// Returns one feasible node from each of the domains with the most free capacity, largest first.
fn domains_by_capacity(state: &mut State, group: &Group, min: u64) -> Vec<NodeId> {
    if shared_labels(state, group).next().is_none() || !group.demand.pins.is_empty() {
        return Vec::new();
    }
    group.hard.iter().for_each(|rule| rule.prepare(state));
    let domains = domain_capacities(state, group, group.candidates(state, true));
    domains.into_iter().filter(|(capacity, _)| *capacity >= min).take(MAX_DOMAINS).map(|(_, node)| node).collect()
}

/// Returns the number of replicas that fit on `nodes` in each domain, with the domain's first node, largest first.
fn domain_capacities(state: &State, group: &Group, nodes: Vec<NodeId>) -> Vec<(u64, NodeId)> {
    let world = &state.world;
    let columns: Vec<_> = shared_labels(state, group).filter_map(|label| world.columns.find(label)).collect();
    let mut domains: BTreeMap<Vec<Option<&str>>, (u64, NodeId)> = BTreeMap::new();
    for node in nodes {
        let times =
            state.free(node).iter().zip(&group.need).filter(|(_, need)| **need > 0).map(|(free, need)| free / need);
        let domain = columns.iter().map(|label| world.column(*label).value(node)).collect();
        let (capacity, _) = domains.entry(domain).or_insert((0, node));
        *capacity = capacity.saturating_add(times.min().map_or(u64::MAX, |times| times.max(0).unsigned_abs()));
    }
    let mut domain_capacities: Vec<(u64, NodeId)> = domains.into_values().collect();
    domain_capacities.sort_by_key(|(capacity, _)| Reverse(*capacity));
    domain_capacities
}

/// Completes the reasons why a replica of a gang is unplaced. `admitting` are the nodes that would take it alone.
pub(super) fn explain(state: &State, group: &Group, admitting: Vec<NodeId>, reasons: &mut Vec<Exclusion>) {
    let missing =
        state.world.service(group.service).replicas.iter().filter(|replica| replica.binding.is_none()).count() as u64;
    if admitting.is_empty() {
        if missing > 1 {
            for reason in reasons.iter_mut() {
                reason.fix = format!(
                    "{}; this fix covers only one of the {missing} replicas that must be placed together",
                    reason.fix
                );
            }
        }
        return;
    }
    let nodes = admitting.len() as u64;
    let examples = admitting.iter().take(MAX_EXAMPLES).map(|node| state.world.name(*node).clone()).collect();
    let within: String = shared_labels(state, group).map(|label| format!(" in one {label}")).collect();
    let fix = match (group.remaining_replica_quota(state), domain_capacities(state, group, admitting).first()) {
        (left, _) if left < missing => {
            format!("raise the namespace's quota, which allows only {left} of the gang's pending replicas")
        }
        (_, Some((capacity, _))) if *capacity < missing => {
            format!("add capacity for {missing}{within}, where only {capacity} can fit, or drop gang")
        }
        _ => format!("relax the placement rules so that all {missing} replicas fit at once{within}, or drop gang"),
    };
    reasons.insert(
        0,
        Exclusion { kind: crate::RuleKind::Other, rule: format!("gang of {missing}"), nodes, examples, fix },
    );
}
