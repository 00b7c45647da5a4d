use super::{ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::engine::{NodeId, State, World};

/// Hard rule: a replica that is pinned to a node, for example by a local volume, runs nowhere else.
pub(crate) struct Pin {
    /// The node; `None` if no node of this name was ever known.
    node: Option<NodeId>,
    name: String,
}

impl Pin {
    pub(crate) fn new(name: &icefield_spec::Name, world: &World) -> Self {
        Self { node: world.find_node(name), name: name.to_string() }
    }
}

impl HardRule for Pin {
    fn kind(&self) -> crate::RuleKind {
        crate::RuleKind::Pin
    }

    fn name(&self, _world: &World) -> String {
        format!("pinned to {}", self.name)
    }

    fn admits(&self, _state: &State, node: NodeId) -> bool {
        self.node == Some(node)
    }

    fn eviction_reason(&self, _state: &State, _node: NodeId) -> String {
        format!("the replica is pinned to {}", self.name)
    }

    fn remedy(&self, _case: &ExcludedNode<'_>) -> Remedy {
        Remedy::new(format!("give up the replica's data on {}", self.name), NewNodeValue::Excessive)
    }

    fn similar_node(&self, _state: &State, _node: NodeId) -> SimilarNode {
        SimilarNode::Rejected
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::ReplicaIndex;
    use insta::assert_snapshot;

    use crate::Schedulability;
    use crate::examples::{solved, three, with};
    use crate::fleet::name;

    #[test]
    fn pinned_replica_waits_for_its_node() {
        let mut fleet = three();
        fleet.add_service(
            "db",
            [with(|db| {
                db.indexes = [0, 1, 2].map(ReplicaIndex::new).into();
                db.pins = [(ReplicaIndex::new(0), name("n3")), (ReplicaIndex::new(1), name("n9"))].into();
            })],
        );
        fleet.put("db/0", "n1", "one", &[]);
        assert_snapshot!(solved(&fleet), @"
        db/0 n1 → n3: the replica is pinned to n3
        db/2 → n1: new replica
        db/1 nowhere:
          pinned to n9 excludes 3 (n1 n2 n3): give up the replica's data on n9
        ");
        fleet.host("n3").schedulability = Schedulability::Lost;
        assert_snapshot!(solved(&fleet), @"
        db/0 leaves n1: the replica is pinned to n3, and no other node can take it
        db/2 → n1: new replica
        db/0 nowhere:
          pinned to n3 excludes 2 (n1 n2): give up the replica's data on n3
          lost excludes 1 (n3): bring n3 back online
        db/1 nowhere:
          pinned to n9 excludes 3 (n1 n2 n3): give up the replica's data on n9
        ");
    }
}
