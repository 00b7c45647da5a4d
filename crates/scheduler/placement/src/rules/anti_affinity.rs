use super::{ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::engine::{LabelId, NodeId, ServiceId, State, World};

/// Hard rule: no replica of another service runs in the same topology domain. It is symmetric, whichever service declares it.
#[derive(Debug, Clone)]
pub(super) struct AntiAffinityRule {
    service: ServiceId,
    other: ServiceId,
    label: LabelId,
    slot: usize,
    /// True if it is the other service that declares the rule.
    reversed: bool,
}

impl AntiAffinityRule {
    pub(super) fn new(service: ServiceId, other: ServiceId, label: LabelId, slot: usize, reversed: bool) -> Self {
        Self { service, other, label, slot, reversed }
    }

    pub(super) fn other(&self) -> ServiceId {
        self.other
    }

    /// True if the other service declares the rule too.
    fn is_mutual(&self, state: &State) -> bool {
        let own = &state.world.service(self.service).name;
        let label = &state.world.column(self.label).label;
        let demands = state.world.service(self.other).demands.iter().filter(|demand| !demand.indexes.is_empty());
        let mut affinities = demands.flat_map(|demand| &demand.rules.anti_affinity);
        self.other != self.service
            && affinities.any(|affinity_rule| affinity_rule.service == *own && affinity_rule.label == *label)
    }

    /// True if the two rules admit the same nodes.
    pub(super) fn is_equivalent(&self, rule: &Self) -> bool {
        (self.other, self.label) == (rule.other, rule.label)
    }
}

impl HardRule for AntiAffinityRule {
    fn name(&self, world: &World) -> String {
        let own = &world.service(self.service).name;
        let other = &world.service(self.other).name;
        let near = world.column(self.label).same_domain();
        match self.reversed {
            true => format!("anti_affinity {own} of {other} {near}"),
            false => format!("anti_affinity {other} {near}"),
        }
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        let near = state.world.column(self.label).domain(node);
        near.is_none_or(|domain| state.tally(self.other).count_in_domain(self.slot, domain) == 0)
    }

    fn label(&self) -> Option<LabelId> {
        None
    }

    fn helped_by_eviction(&self) -> bool {
        true
    }

    fn spans_nodes(&self) -> bool {
        true
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        let other = &state.world.service(self.other).name;
        let column = state.world.column(self.label);
        format!("{other} also has a replica {}", column.location(node))
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let world = &excluded.state.world;
        let own = &world.service(self.service).name;
        let other = &world.service(self.other).name;
        let text = match self.reversed {
            true => format!("drop anti_affinity {own} of {other}"),
            false if self.is_mutual(excluded.state) => {
                format!("drop anti_affinity {other} and anti_affinity {own} of {other}")
            }
            false => format!("drop anti_affinity {other}"),
        };
        Remedy::new(text, NewNodeValue::Equal)
    }

    fn similar_node(&self, state: &State, node: NodeId) -> SimilarNode {
        let own_domain = state.world.column(self.label).label == "node";
        if own_domain || self.admits(state, node) { SimilarNode::Admitted } else { SimilarNode::Rejected }
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Affinity, ReplicaIndex};
    use insta::assert_snapshot;

    use crate::examples::{solved, three, with};
    use crate::fleet::{demand, name};

    #[test]
    fn two_services_stay_apart() {
        let mut fleet = three();
        let from = |service: &str, label: &str| vec![Affinity { service: name(service), label: label.into() }];
        fleet.add_service("batch", [demand(1)]).put("batch/0", "n1", "one", &[]);
        fleet.add_service(
            "db",
            [with(|db| {
                db.indexes = [0, 1, 2].map(ReplicaIndex::new).into();
                db.rules.anti_affinity = from("batch", "zone");
                db.rules.anti_affinity.extend(from("db", "node"));
            })],
        );
        assert_snapshot!(solved(&fleet), @"
        db/0 → n3: new replica
        db/1 nowhere:
          anti_affinity batch in the same zone excludes 2 (n1 n2): drop anti_affinity batch
          anti_affinity db on the same node excludes 1 (n3): drop anti_affinity db, or add a node like n3
        db/2 nowhere:
          anti_affinity batch in the same zone excludes 2 (n1 n2): drop anti_affinity batch
          anti_affinity db on the same node excludes 1 (n3): drop anti_affinity db, or add a node like n3
        ");
        fleet.add_service("batch", [demand(3)]);
        assert_snapshot!(solved(&fleet), @"
        batch/1 → n2: new replica
        batch/2 → n1: new replica
        db/0 → n3: new replica
        db/1 nowhere:
          anti_affinity batch in the same zone excludes 2 (n1 n2): drop anti_affinity batch
          anti_affinity db on the same node excludes 1 (n3): drop anti_affinity db, or add a node like n3
        db/2 nowhere:
          anti_affinity batch in the same zone excludes 2 (n1 n2): drop anti_affinity batch
          anti_affinity db on the same node excludes 1 (n3): drop anti_affinity db, or add a node like n3
        ");
    }
}
