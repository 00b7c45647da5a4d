use super::{ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::engine::{NodeId, State, World};

/// Hard rule: the service tolerates every taint of the node.
pub(super) struct Taint {
    tolerated: Vec<String>,
}

impl Taint {
    pub(super) fn new(tolerated: &[String]) -> Self {
        Self { tolerated: tolerated.to_vec() }
    }

    /// Returns the taints of `node` that the service does not tolerate.
    fn untolerated<'a>(&'a self, state: &'a State, node: NodeId) -> impl Iterator<Item = &'a str> {
        let host = state.world.node(node).host.iter();
        let taints = host.flat_map(|host| &host.taints);
        taints.filter(|taint| !self.tolerated.contains(taint)).map(String::as_str)
    }

    /// Names the taints of `node` that the service does not tolerate: `"the taint gpu"`, `"the taints gpu and old"`.
    fn list(&self, state: &State, node: NodeId) -> String {
        let taints: Vec<&str> = self.untolerated(state, node).collect();
        let noun = if taints.len() == 1 { "taint" } else { "taints" };
        format!("the {noun} {}", taints.join(" and "))
    }
}

impl HardRule for Taint {
    fn name(&self, _world: &World) -> String {
        "taint".into()
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        !state.world.is_tainted(node) || self.untolerated(state, node).next().is_none()
    }

    fn is_static(&self) -> bool {
        true
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        format!("the service does not tolerate {} of {}", self.list(state, node), state.world.name(node))
    }

    fn distance(&self, state: &State, node: NodeId) -> u64 {
        self.untolerated(state, node).count() as u64
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        Remedy::new(format!("tolerate {}", self.list(excluded.state, excluded.node)), NewNodeValue::Excessive)
    }

    fn similar_node(&self, state: &State, node: NodeId) -> SimilarNode {
        if self.admits(state, node) { SimilarNode::Admitted } else { SimilarNode::Rejected }
    }
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;

    use crate::examples::{solved, three, with};
    use crate::fleet::demand;

    #[test]
    fn tainted_nodes_take_only_services_that_tolerate_them() {
        let mut fleet = three();
        for node in ["n1", "n2", "n3"] {
            fleet.host(node).taints.insert("gpu".into());
        }
        fleet.host("n2").taints.insert("old".into());
        fleet.add_service("web", [demand(1)]).put("web/0", "n3", "one", &[]);
        fleet.add_service("ml", [with(|ml| ml.rules.tolerate = vec!["gpu".into()])]);
        assert_snapshot!(solved(&fleet), @"
        ml/0 → n1: new replica
        web/0 leaves n3: the service does not tolerate the taint gpu of n3, and no other node can take it
        web/0 nowhere:
          taint excludes 3 (n1 n2 n3): tolerate the taint gpu
        ");
    }
}
