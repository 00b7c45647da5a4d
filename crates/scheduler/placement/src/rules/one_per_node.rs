use super::{ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::ReplicaId;
use crate::engine::{NodeId, ServiceId, State, World};

/// Hard rule: at most one replica of the service is on the node, because two would be the same part of its configuration.
pub(super) struct OnePerNode {
    service: ServiceId,
}

impl OnePerNode {
    pub(super) fn new(service: ServiceId) -> Self {
        Self { service }
    }

    /// Returns the service's replica on `node`, if there is one.
    fn existing(&self, state: &State, node: NodeId) -> Option<ReplicaId> {
        let there = state.on_node(node).iter().filter(|key| key.service == self.service).min()?;
        Some(state.world.replica_id(*there))
    }
}

impl HardRule for OnePerNode {
    fn name(&self, _world: &World) -> String {
        "one per node".into()
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        state.tally(self.service).count_on_node(node) == 0
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        let existing = self.existing(state, node).map(|replica| replica.to_string()).unwrap_or_default();
        format!("{} already runs {existing}", state.world.name(node))
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let existing =
            self.existing(excluded.state, excluded.node).map(|replica| replica.to_string()).unwrap_or_default();
        Remedy::new(format!("take {existing} off {}", excluded.node_name()), NewNodeValue::Better)
    }

    fn similar_node(&self, _state: &State, _node: NodeId) -> SimilarNode {
        SimilarNode::Admitted
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::ReplicaIndex;
    use insta::assert_snapshot;

    use crate::examples::{solved, three};
    use crate::fleet::demand;

    #[test]
    fn fourth_replica_does_not_fit_on_three_nodes() {
        let mut fleet = three();
        let mut single = demand(4);
        single.one_per_node = true;
        fleet.add_service("single", [single.clone()]);
        assert_snapshot!(solved(&fleet), @"
        single/0 → n1: new replica
        single/1 → n2: new replica
        single/2 → n3: new replica
        single/3 nowhere:
          one per node excludes 3 (n1 n2 n3): add a node like n1
        ");
        single.rules.require.insert("node".into(), icefield_spec::Condition::one_of(["n2"]));
        single.indexes = [0, 1].map(ReplicaIndex::new).into();
        fleet.add_service("single", [single]).put("single/0", "n2", "one", &[]).put("single/1", "n2", "one", &[]);
        assert_snapshot!(solved(&fleet), @"
        single/1 leaves n2: n2 already runs single/0, and no other node can take it
        single/1 nowhere:
          require node=n2 excludes 2 (n1 n3): allow node=n1
          one per node excludes 1 (n2): take single/0 off n2
        ");
    }
}
