use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_spec::ServiceName;

use super::group::Group;
use super::id::ServiceId;
use super::state::State;
use crate::Demand;

/// The sort key for placing groups; fields are compared in order. Higher priorities come first, then affinity targets. Large replicas come
/// before small ones, which can still fill the gaps.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PlacementOrder {
    priority: Reverse<i32>,
    depth: usize,
    had_reservation: Reverse<bool>,
    /// The number of nodes that the required labels allow, in steps of powers of two: fewer first.
    feasible_nodes: u32,
    /// False if the group has fixed ports. It then comes first, before a dynamic port takes one of them.
    free_of_fixed_ports: bool,
    /// The share of the whole fleet that one replica needs, in billionths: larger first.
    size: Reverse<i64>,
    name: ServiceName,
}

impl PlacementOrder {
    pub(super) fn new(state: &State, group: &Group, choices: &mut FeasibleNodeCounts) -> Self {
        let world = &state.world;
        let feasible_nodes = choices.of(state, group);
        let priority = dependents_priority(state, group.service);
        let depth = depth(state, group.service, &mut BTreeMap::new());
        Self {
            priority: Reverse(priority.max(group.demand.priority)),
            depth,
            had_reservation: Reverse(group.demand.had_reservation),
            feasible_nodes: feasible_nodes.checked_ilog2().map_or(0, |log| log + 1),
            free_of_fixed_ports: group.fixed.is_empty(),
            size: Reverse(world.typical_share(&group.need)),
            name: world.service(group.service).name.clone(),
        }
    }
}

/// The number of nodes that the required labels allow, computed once for all groups with the same requirements.
#[derive(Default)]
pub(super) struct FeasibleNodeCounts(Vec<(Arc<Demand>, usize)>);

impl FeasibleNodeCounts {
    fn of(&mut self, state: &State, group: &Group) -> usize {
        let open = state.world.schedulable_nodes();
        if group.demand.rules.require.is_empty() {
            return open.len();
        }
        let rules = || group.hard.iter().filter(|rule| rule.label().is_some() && !rule.may_admit_later());
        let left = || {
            let mut nodes = open.to_vec();
            rules().for_each(|rule| rule.retain_admitted(state, &mut nodes));
            nodes.len()
        };
        // A rule that depends on other replicas can give a different number for each service, so that number is not cached.
        if !rules().all(|rule| rule.is_static()) {
            return left();
        }
        let Self(known) = self;
        let same = known.iter().find(|(demand, _)| demand.rules.require == group.demand.rules.require);
        if let Some((_, feasible_nodes)) = same {
            return *feasible_nodes;
        }
        let feasible_nodes = left();
        known.push((Arc::clone(&group.demand), feasible_nodes));
        feasible_nodes
    }
}

/// Returns the highest priority among the services with a direct or transitive affinity to `service`.
fn dependents_priority(state: &State, service: ServiceId) -> i32 {
    let mut seen = BTreeSet::from([service]);
    let mut open = vec![service];
    let mut priority = i32::MIN;
    while let Some(next) = open.pop() {
        for dependent in &state.world.service(next).referenced_by {
            if affinity_targets(state, *dependent, next) && seen.insert(*dependent) {
                let own = state.world.service(*dependent).demands.iter().map(|demand| demand.priority).max();
                priority = priority.max(own.unwrap_or(i32::MIN));
                open.push(*dependent);
            }
        }
    }
    priority
}

/// Returns the length of the longest affinity chain from `service`, ignoring cycles. `known` memoizes results.
fn depth(state: &State, service: ServiceId, known: &mut BTreeMap<ServiceId, usize>) -> usize {
    if let Some(depth) = known.get(&service) {
        return *depth;
    }
    known.insert(service, 0);
    let mut deepest = 0;
    for other in &state.world.service(service).referenced {
        if *other != service && affinity_targets(state, service, *other) {
            deepest = deepest.max(depth(state, *other, known) + 1);
        }
    }
    known.insert(service, deepest);
    deepest
}

fn affinity_targets(state: &State, service: ServiceId, other: ServiceId) -> bool {
    let name = &state.world.service(other).name;
    let mut affinity_rule = state.world.service(service).demands.iter().flat_map(|demand| &demand.rules.affinity);
    affinity_rule.any(|affinity_rule| affinity_rule.service == *name)
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Condition, Cpu};

    use crate::examples::{three, with};
    use crate::fleet::demand;

    #[test]
    fn replicas_with_few_possible_nodes_come_first() {
        let mut fleet = three();
        let mut anywhere = demand(2);
        anywhere.cpu = Cpu::from_millis(4000);
        fleet.add_service("anywhere", [anywhere]);
        let small = with(|small| {
            small.rules.require.insert("disk".into(), Condition::one_of(["ssd"]));
        });
        fleet.add_service("small", [small]);
        let solution = fleet.solve();
        assert!(solution.unplaced.is_empty(), "{solution:?}");
    }
}
