use super::{AppliesTo, ExcludedNode, HardRule, NewNodeValue, Remedy};
use crate::engine::{NodeId, State, World};

/// Hard rule for new replicas: the driver of this name has passed its self-test on the node.
pub(super) struct DriverCheck(pub(super) String);

impl HardRule for DriverCheck {
    fn name(&self, _world: &World) -> String {
        format!("untried or failing driver {}", self.0)
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        state.world.node(node).host.as_ref().is_none_or(|host| !host.unproven_drivers.contains(&self.0))
    }

    fn applies_to(&self) -> AppliesTo {
        AppliesTo::Scheduling
    }

    fn is_static(&self) -> bool {
        true
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        format!("the {} driver fails on {}", self.0, state.world.name(node))
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        Remedy::new(
            format!("wait for the check of {}, or repair what `icefield status` names", excluded.node_name()),
            NewNodeValue::Excessive,
        )
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::ReplicaIndex;
    use insta::assert_snapshot;

    use crate::examples::{solved, three, with};

    #[test]
    fn a_failing_driver_keeps_its_replicas_and_gets_no_others() {
        let mut fleet = three();
        for node in ["n1", "n2"] {
            fleet.host(node).unproven_drivers.insert("container".into());
        }
        let demand = with(|demand| {
            demand.indexes = ReplicaIndex::first(3).collect();
            demand.driver = Some("container".into());
            demand.one_per_node = true;
        });
        fleet.add_service("web", [demand]).put("web/0", "n1", "one", &[]);
        assert_snapshot!(solved(&fleet), @"
        web/1 → n3: new replica
        web/2 nowhere:
          untried or failing driver container excludes 2 (n1 n2): wait for the check of n2, or repair what `icefield status` names
          one per node excludes 1 (n3): add a node like n3
        ");
    }
}
