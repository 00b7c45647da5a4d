use super::{AppliesTo, ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::engine::{LabelId, NodeId, ServiceId, State, World};

/// Hard rule: a replica of another service runs in the same topology domain.
///
/// Self-affinity puts all replicas of a service in one domain. A node without the label is in no domain, and never satisfies the rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AffinityRule {
    service: ServiceId,
    other: ServiceId,
    label: LabelId,
    slot: usize,
}

impl AffinityRule {
    pub(super) fn new(service: ServiceId, other: ServiceId, label: LabelId, slot: usize) -> Self {
        Self { service, other, label, slot }
    }
}

impl HardRule for AffinityRule {
    fn name(&self, world: &World) -> String {
        format!("affinity {} {}", world.service(self.other).name, world.column(self.label).same_domain())
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        let tally = state.tally(self.other);
        let near = state.world.column(self.label).domain(node);
        let first = self.service == self.other && tally.total == 0;
        near.is_some_and(|domain| first || tally.count_in_domain(self.slot, domain) > 0)
    }

    /// Applies to replicas on the node only once everything is placed: until then, the other service may still come near again.
    fn applies_to(&self) -> AppliesTo {
        AppliesTo::AllOncePlaced
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        let other = &state.world.service(self.other).name;
        let column = state.world.column(self.label);
        match column.value(node) {
            Some(_) => format!("{other} no longer has a replica {}", column.location(node)),
            None => format!("{} has no label {}", state.world.name(node), column.label),
        }
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let other = &excluded.state.world.service(self.other).name;
        Remedy::new(format!("drop affinity {other}"), NewNodeValue::Excessive)
    }

    fn similar_node(&self, state: &State, node: NodeId) -> SimilarNode {
        let own_domain = state.world.column(self.label).label == "node";
        if !own_domain && self.admits(state, node) { SimilarNode::Admitted } else { SimilarNode::Rejected }
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Affinity, ReplicaIndex};
    use insta::assert_snapshot;

    use crate::Schedulability;
    use crate::examples::{solved, three, with};
    use crate::fleet::name;

    #[test]
    fn affinity_colocates_services() {
        let mut fleet = three();
        let near = |label: &str| vec![Affinity { service: name("store"), label: label.into() }];
        fleet.add_service(
            "api",
            [with(|api| {
                api.indexes = [0, 1].map(ReplicaIndex::new).into();
                api.rules.affinity = near("zone");
            })],
        );
        fleet.add_service("cache", [with(|cache| cache.rules.affinity = near("node"))]);
        assert_snapshot!(solved(&fleet), @"
        api/0 nowhere:
          affinity store in the same zone excludes 3 (n1 n2 n3): drop affinity store
        api/1 nowhere:
          affinity store in the same zone excludes 3 (n1 n2 n3): drop affinity store
        cache/0 nowhere:
          affinity store on the same node excludes 3 (n1 n2 n3): drop affinity store
        ");
        fleet.add_service("store", [with(|_| ())]).put("store/0", "n3", "one", &[]);
        assert_snapshot!(solved(&fleet), @"
        api/0 → n3: new replica
        api/1 → n3: new replica
        cache/0 → n3: new replica
        ");
        fleet.put("api/0", "n3", "one", &[]).put("api/1", "n3", "one", &[]).put("cache/0", "n3", "one", &[]);
        fleet.host("n3").schedulability = Schedulability::Cordoned;
        assert_snapshot!(solved(&fleet), @"");
        fleet.add_service(
            "store",
            [with(|store| {
                store.rules.require.insert("zone".into(), icefield_spec::Condition::one_of(["a"]));
            })],
        );
        assert_snapshot!(solved(&fleet), @"
        api/0 n3 → n2: store no longer has a replica in zone b
        api/1 n3 → n1: store no longer has a replica in zone b
        cache/0 n3 → n1: store no longer has a replica on node n3
        store/0 n3 → n1: n3 no longer has zone=a
        ");
    }

    #[test]
    fn self_affinity_keeps_a_service_in_one_domain() {
        let mut fleet = three();
        fleet.add_service(
            "job",
            [with(|job| {
                job.indexes = [0, 1, 2, 3].map(ReplicaIndex::new).into();
                job.rules.affinity = vec![Affinity { service: name("job"), label: "zone".into() }];
            })],
        );
        fleet.put("job/3", "n3", "one", &[]);
        assert_snapshot!(solved(&fleet), @"
        job/0 → n3: new replica
        job/1 → n3: new replica
        job/2 → n3: new replica
        ");
    }
}
