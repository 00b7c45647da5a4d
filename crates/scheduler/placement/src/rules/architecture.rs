use std::collections::BTreeSet;

use super::{ExcludedNode, HardRule, NewNodeValue, Remedy};
use crate::engine::{NodeId, State, World};

/// Hard rule: the node has one of these system types, for which the replica's images and closures exist.
pub(super) struct Architecture(pub(super) BTreeSet<String>);

impl HardRule for Architecture {
    fn name(&self, _world: &World) -> String {
        match Vec::from_iter(self.0.iter().map(String::as_str))[..] {
            [] => "images without a common architecture".into(),
            ref systems => format!("architecture {}", systems.join(" or ")),
        }
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        state.world.node(node).host.as_ref().is_none_or(|host| host.has_system(&self.0))
    }

    fn is_static(&self) -> bool {
        true
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        format!("it is not built for the architecture of {}", state.world.name(node))
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let text = format!("deploy an image or closure for the architecture of {}", excluded.node_name());
        Remedy::new(text, NewNodeValue::Excessive)
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::ReplicaIndex;
    use insta::assert_snapshot;

    use crate::examples::{solved, three, with};

    #[test]
    fn only_nodes_of_an_architecture_that_it_is_built_for_get_it() {
        let mut fleet = three();
        for (node, system) in [("n1", "aarch64-linux"), ("n2", "x86_64-linux"), ("n3", "aarch64-linux")] {
            fleet.host(node).system = Some(system.into());
        }
        let demand = with(|demand| {
            demand.indexes = ReplicaIndex::first(2).collect();
            demand.systems = Some(["x86_64-linux".into()].into());
            demand.one_per_node = true;
        });
        fleet.add_service("web", [demand]).put("web/0", "n1", "one", &[]);
        assert_snapshot!(solved(&fleet), @"
        web/0 n1 → n2: it is not built for the architecture of n1
        web/1 nowhere:
          architecture x86_64-linux excludes 2 (n1 n3): deploy an image or closure for the architecture of n1
          one per node excludes 1 (n2): add a node like n2
        ");
    }
}
