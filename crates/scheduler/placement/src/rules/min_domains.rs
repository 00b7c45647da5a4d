use super::{ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::engine::{LabelId, NodeId, ReplicaSubset, ServiceId, State, World};

/// Hard rule: the service's replicas are in at least `min` domains once all are placed. A node without the label is in no domain.
#[derive(Debug, Clone)]
pub(super) struct MinDomains {
    service: ServiceId,
    subset: ReplicaSubset,
    label: LabelId,
    slot: usize,
    min: u32,
}

impl MinDomains {
    pub(super) fn new(service: ServiceId, subset: ReplicaSubset, label: LabelId, slot: usize, min: u32) -> Self {
        Self { service, subset, label, slot, min }
    }

    /// Raises the minimum to `min`, if that is more: of two minimums for the same label, the higher one implies the other.
    pub(super) fn raise(&mut self, min: u32) {
        self.min = self.min.max(min);
    }

    pub(super) fn has_label(&self, label: LabelId) -> bool {
        self.label == label
    }

    /// Returns the most domains that the service can still reach if the next replica goes to a domain that already has one.
    fn reachable_domains(&self, state: &State) -> usize {
        let tally = state.tally(self.service);
        tally.domains(self.slot)
            + self.required_domains(state).saturating_sub(tally.subset_total(self.subset) as usize + 1)
    }

    fn required_domains(&self, state: &State) -> usize {
        state.world.service(self.service).count(self.subset)
    }

    fn is_new(&self, state: &State, node: NodeId) -> bool {
        let domain = state.world.column(self.label).domain(node);
        domain.is_some_and(|domain| state.tally(self.service).count_in_domain(self.slot, domain) == 0)
    }
}

impl HardRule for MinDomains {
    fn name(&self, world: &World) -> String {
        format!("spread {} min_domains {}", world.column(self.label).label, self.min)
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        let min = self.min as usize;
        self.required_domains(state) >= min && (self.is_new(state, node) || self.reachable_domains(state) >= min)
    }

    fn may_admit_later(&self) -> bool {
        true
    }

    fn feasibility_version(&self, state: &State) -> u64 {
        (self.reachable_domains(state) >= self.min as usize).into()
    }

    fn label(&self) -> Option<LabelId> {
        None
    }

    fn depends_on_unplaced(&self) -> bool {
        true
    }

    fn spans_nodes(&self) -> bool {
        true
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        format!("too many replicas are {}", state.world.column(self.label).location(node))
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let label = &excluded.state.world.column(self.label).label;
        let reach = if self.is_new(excluded.state, excluded.node) {
            usize::MAX
        } else {
            self.reachable_domains(excluded.state)
        };
        Remedy::new(
            match reach.min(self.required_domains(excluded.state)) {
                0 => format!("drop the min_domains of spread {label}"),
                reach => format!("lower min_domains of spread {label} to {reach}"),
            },
            NewNodeValue::Excessive,
        )
    }

    fn similar_node(&self, state: &State, node: NodeId) -> SimilarNode {
        if self.admits(state, node) { SimilarNode::Admitted } else { SimilarNode::Rejected }
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{ReplicaIndex, Spread};
    use insta::assert_snapshot;

    use crate::examples::{counts, prefer, solved, three, with};

    #[test]
    fn a_service_is_in_enough_domains() {
        let mut fleet = three();
        let mut web = with(|web| {
            web.indexes = ReplicaIndex::first(4).collect();
            web.rules.spread = vec![Spread { min_domains: Some(2), weight: Some(0), ..Spread::over("zone") }];
            web.rules.prefer = vec![prefer("node", "n1", 50)];
        });
        fleet.add_service("web", [web.clone()]);
        assert_eq!(counts(&fleet), [3, 0, 1]);
        for replica in ["web/0", "web/1", "web/2", "web/3"] {
            fleet.put(replica, "n2", "one", &[]);
        }
        assert_snapshot!(solved(&fleet), @"web/3 n2 → n3: too many replicas are in zone a");
        web.rules.spread[0].min_domains = Some(3);
        web.indexes = [0, 1].map(ReplicaIndex::new).into();
        fleet.add_service("web", [web]);
        assert_snapshot!(solved(&fleet), @"
        web/0 leaves n2: too many replicas are in zone a, and no other node can take it
        web/1 leaves n2: too many replicas are in zone a, and no other node can take it
        web/2 leaves n2: scaled down to 2
        web/3 leaves n2: scaled down to 2
        web/0 nowhere:
          spread zone min_domains 3 excludes 3 (n1 n2 n3): lower min_domains of spread zone to 2
        web/1 nowhere:
          spread zone min_domains 3 excludes 3 (n1 n2 n3): lower min_domains of spread zone to 2
        ");
    }
}
