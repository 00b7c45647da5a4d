use super::{AppliesTo, ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::engine::{Group, NodeId, QuotaId, ResourceId, State, World};

/// Hard rule at scheduling time: a namespace's replicas stay within its quota. Lowering a quota does not evict running replicas.
pub(super) struct Quota {
    quota: QuotaId,
    /// The limited resource; `None` if the number of replicas is limited.
    resource: Option<ResourceId>,
    need: i64,
    max: i64,
}

/// Creates one rule for each limit of the quota that `group` counts towards.
pub(super) fn compile(group: &Group, world: &World) -> Vec<Quota> {
    let Some(quota) = group.quota else { return Vec::new() };
    let limits = &world.quotas[quota.at()];
    let count = limits.replicas.map(|max| Quota { quota, resource: None, need: 1, max: max.into() });
    let amounts = world.resources.ids().filter_map(|resource| {
        let max = limits.amounts[resource.at()]?;
        Some(Quota { quota, resource: Some(resource), need: group.need[resource.at()], max })
    });
    count.into_iter().chain(amounts.filter(|rule| rule.need > 0)).collect()
}

impl Quota {
    /// Returns the quota that one more replica would require.
    fn required_limit(&self, state: &State) -> i128 {
        let used = state.used(self.quota);
        let used = self.resource.map_or(i128::from(used.replicas), |resource| used.amounts[resource.at()]);
        used + i128::from(self.need)
    }
}

impl HardRule for Quota {
    fn name(&self, world: &World) -> String {
        format!("quota of {}", world.quotas[self.quota.at()].namespace)
    }

    fn admits(&self, state: &State, _node: NodeId) -> bool {
        self.required_limit(state) <= i128::from(self.max)
    }

    fn retain_admitted(&self, state: &State, nodes: &mut Vec<NodeId>) {
        if self.required_limit(state) > i128::from(self.max) {
            nodes.clear();
        }
    }

    fn applies_to(&self) -> AppliesTo {
        AppliesTo::Scheduling
    }

    fn eviction_reason(&self, state: &State, _node: NodeId) -> String {
        format!("the {} is exhausted", self.name(&state.world))
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let world = &excluded.state.world;
        let needed = i64::try_from(self.required_limit(excluded.state)).unwrap_or(i64::MAX);
        let amount = match self.resource {
            None if needed == 1 => "1 replica".into(),
            None => format!("{needed} replicas"),
            Some(resource) => {
                format!("{} {}", world.resources.format_ceil(resource, needed), world.resources.name(resource))
            }
        };
        let namespace = &world.quotas[self.quota.at()].namespace;
        Remedy::new(format!("raise the quota of namespace {namespace} to {amount}"), NewNodeValue::Excessive)
    }

    fn similar_node(&self, state: &State, node: NodeId) -> SimilarNode {
        if self.admits(state, node) { SimilarNode::Admitted } else { SimilarNode::Rejected }
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Cpu, Quota, ReplicaIndex};
    use insta::assert_snapshot;

    use crate::examples::{solved, three, with};
    use crate::fleet::name;

    #[test]
    fn a_namespace_gets_no_more_than_its_quota() {
        let mut fleet = three();
        let service = || {
            with(|own| {
                own.indexes = [0, 1].map(ReplicaIndex::new).into();
                own.namespace = Some(name("team"));
            })
        };
        fleet.add_service("a", [service()]).add_service("b", [service()]);
        fleet.quotas.insert(name("team"), Quota { replicas: Some(3), ..Quota::default() });
        assert_snapshot!(solved(&fleet), @"
        a/0 → n1: new replica
        a/1 → n2: new replica
        b/0 → n3: new replica
        b/1 nowhere:
          quota of team excludes 3 (n1 n2 n3): raise the quota of namespace team to 4 replicas
        ");
        fleet.quotas.insert(name("team"), Quota { cpu: Some(Cpu::from_millis(600)), ..Quota::default() });
        assert_snapshot!(solved(&fleet), @"
        a/0 → n1: new replica
        a/1 → n2: new replica
        b/0 nowhere:
          quota of team excludes 3 (n1 n2 n3): raise the quota of namespace team to 750m cpu
        b/1 nowhere:
          quota of team excludes 3 (n1 n2 n3): raise the quota of namespace team to 750m cpu
        ");
    }
}
