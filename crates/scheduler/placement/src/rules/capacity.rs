use super::{ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::engine::{Group, NodeId, ResourceId, State, World};

/// Hard rule: the replicas of a node fit within its allocatable resources, that is, its capacity minus its reserve.
pub(super) struct Capacity {
    resource: ResourceId,
    need: i64,
}

/// Creates one rule for each resource that `group` needs.
pub(super) fn compile(group: &Group, world: &World) -> impl Iterator<Item = Capacity> {
    let all = world.resources.ids().map(|resource| Capacity { resource, need: group.need[resource.at()] });
    all.filter(|rule| rule.need > 0)
}

impl Capacity {
    fn free(&self, state: &State, node: NodeId) -> i64 {
        state.free(node)[self.resource.at()]
    }

    /// Returns the amount by which the node's reserve exceeds what the node has; 0 if the reserve may be used.
    fn reserve_deficit(&self, state: &State, node: NodeId) -> i64 {
        let at = self.resource.at();
        match state.world.is_soft(self.resource) {
            true => 0,
            false => (state.world.reserve(node)[at] - state.world.total_capacity(node)[at]).max(0),
        }
    }
}

impl HardRule for Capacity {
    fn name(&self, world: &World) -> String {
        world.resources.name(self.resource).to_owned()
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        self.need <= self.free(state, node)
    }

    fn retain_admitted(&self, state: &State, nodes: &mut Vec<NodeId>) {
        let free = &state.all_free()[self.resource.at()..];
        let size = state.world.resources.len();
        nodes.retain(|node| self.need <= free[node.at() * size]);
    }

    fn helped_by_eviction(&self) -> bool {
        true
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        format!("{} has insufficient {}", state.world.name(node), self.name(&state.world))
    }

    fn distance(&self, state: &State, node: NodeId) -> u64 {
        self.need.saturating_sub(self.free(state, node)).max(0).unsigned_abs()
    }

    /// Suggests lowering the need if at least a quarter of it is free, since that helps at once. With less than a
    /// quarter it would hardly be the same service.
    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let resources = &excluded.state.world.resources;
        let node = excluded.node_name();
        let what = resources.name(self.resource);
        let free = self.free(excluded.state, excluded.node);
        if free > 0 && free >= self.need.unsigned_abs().div_ceil(4).cast_signed() {
            let text =
                format!("lower {what} to {} ({node} has that free)", resources.format_floor(self.resource, free));
            return Remedy::new(text, NewNodeValue::Excessive);
        }
        let missing =
            self.need.saturating_sub(free).saturating_add(self.reserve_deficit(excluded.state, excluded.node));
        let missing = resources.format_ceil(self.resource, missing);
        let text = match self.similar_node(excluded.state, excluded.node) {
            SimilarNode::Admitted => format!("free up {missing} {what} on {node}"),
            _ => format!("give {node} {missing} more {what}"),
        };
        Remedy::new(text, NewNodeValue::Equal)
    }

    fn similar_node(&self, state: &State, node: NodeId) -> SimilarNode {
        if self.need <= state.world.limits(node)[self.resource.at()] {
            return SimilarNode::Admitted;
        }
        // A larger node would keep the same reserve.
        let kept = state.world.total_capacity(node)[self.resource.at()] - state.world.limits(node)[self.resource.at()];
        let reserve = kept.saturating_add(self.reserve_deficit(state, node));
        let resources = &state.world.resources;
        let least = resources.format_ceil(self.resource, self.need.saturating_add(reserve));
        SimilarNode::WithMore(format!("{least} {}", resources.name(self.resource)))
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Amount, Bytes, Cpu, ReplicaIndex};
    use insta::assert_snapshot;

    use crate::examples::{solved, three, with};

    #[test]
    fn too_little_cpu_or_memory() {
        let mut fleet = three();
        fleet.add_service("a", [with(|a| a.cpu = Cpu::from_millis(5000))]);
        fleet.add_service("b", [with(|b| b.memory = Bytes::new(9_000_000_000))]);
        fleet.add_service(
            "c",
            [with(|c| {
                c.cpu = Cpu::from_millis(5000);
                c.memory = Bytes::new(9_000_000_000);
            })],
        );
        fleet.add_service(
            "d",
            [with(|d| {
                d.indexes = ReplicaIndex::first(4).collect();
                d.cpu = Cpu::from_millis(3900);
            })],
        );
        assert_snapshot!(solved(&fleet), @"
        d/0 → n1: new replica
        d/1 → n2: new replica
        d/2 → n3: new replica
        a/0 nowhere:
          cpu excludes 3 (n1 n2 n3): give n1 4900m more cpu, or add a node like n1 with at least 5 cpu
        b/0 nowhere:
          cpu excludes 3 (n1 n2 n3): lower cpu to 100m (n1 has that free), and also lower memory to 7.7GiB (n1 has that free)
        c/0 nowhere:
          cpu excludes 3 (n1 n2 n3): add a node like n1 with at least 5 cpu and 8.4GiB memory
        d/3 nowhere:
          cpu excludes 3 (n1 n2 n3): free up 3800m cpu on n1, or add a node like n1
        ");
    }

    #[test]
    fn other_resources_and_what_is_kept_in_reserve() {
        let mut fleet = three();
        fleet.host("n1").resources.insert("gpu".into(), Amount::Count(2));
        fleet.host("n1").reserve.resources.insert("gpu".into(), Amount::Count(1));
        fleet.host("n3").reserve.memory = Bytes::new(8000 << 20);
        fleet.add_service(
            "ml",
            [with(|ml| {
                ml.indexes = [0, 1].map(ReplicaIndex::new).into();
                ml.resources.insert("gpu".into(), Amount::Count(1));
            })],
        );
        assert_snapshot!(solved(&fleet), @"
        ml/0 → n1: new replica
        ml/1 nowhere:
          memory excludes 1 (n3): add a node like n3 with at least 8.1GiB memory and 1 gpu
          gpu excludes 2 (n1 n2): free up 1 gpu on n1, or add a node like n1
        ");
    }
}
