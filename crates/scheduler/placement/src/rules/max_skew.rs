use icefield_spec::{Condition, Rules};

use super::{AppliesTo, ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::engine::{LabelId, NodeId, ReplicaSubset, ServiceId, State, World};

/// Hard rule at scheduling time: no domain exceeds the least populated one by more than `max` replicas of the service. Only domains with an
/// eligible node count. Nodes without the label are excluded.
#[derive(Debug, Clone)]
pub(super) struct MaxSkew {
    service: ServiceId,
    subset: ReplicaSubset,
    label: LabelId,
    slot: usize,
    max: u32,
    rules: Rules,
}

impl MaxSkew {
    pub(super) fn new(
        service: ServiceId,
        subset: ReplicaSubset,
        label: LabelId,
        slot: usize,
        max: u32,
        rules: &Rules,
    ) -> Self {
        Self { service, subset, label, slot, max, rules: rules.clone() }
    }

    /// Lowers the limit to `max`, if that is less: of two limits for the same label, the lower one implies the other.
    pub(super) fn lower(&mut self, max: u32) {
        self.max = self.max.min(max);
    }

    pub(super) fn has_label(&self, label: LabelId) -> bool {
        self.label == label
    }

    fn min_count(&self, state: &State) -> u32 {
        state.min_count(self.service, self.slot, self.label, &self.rules)
    }

    /// Returns the skew with one more replica on `node`; `None` if the node has no such label.
    fn skew(&self, state: &State, node: NodeId) -> Option<u32> {
        let domain = state.world.column(self.label).domain(node)?;
        let count = state.tally(self.service).count_in_domain(self.slot, domain).saturating_add(1);
        Some(count.saturating_sub(self.min_count(state)))
    }

    fn raise(&self, state: &State, to: u32) -> String {
        format!("raise max_skew of spread {} to {to}", state.world.column(self.label).label)
    }

    /// Returns the change that is still needed once the service may be on the node, if any. `relabelled` is true if the
    /// node gets another value of the label by then.
    fn remedy_once_eligible(&self, excluded: &ExcludedNode<'_>, relabelled: bool) -> Option<String> {
        let state = excluded.state;
        let label = &excluded.state.world.column(self.label).label;
        let tally = state.tally(self.service);
        let domain = state.world.column(self.label).domain(excluded.node);
        let there = match domain {
            _ if relabelled => tally.subset_total(self.subset),
            Some(domain) => tally.count_in_domain(self.slot, domain),
            None => tally.count_on_node(excluded.node),
        };
        let skew = there.saturating_add(1);
        let raise = (skew > self.max).then(|| self.raise(state, skew));
        // If a condition is met by removing the label, or is dropped, the node may end up without the label.
        let unlabelled = |condition: &Condition| {
            let plain = Condition { any_of: condition.any_of.clone(), ..Condition::default() };
            let named = *condition == plain && condition.any_of.as_ref().is_some_and(|values| !values.is_empty());
            !named && (domain.is_none() || condition.admits(None))
        };
        let required = if relabelled { excluded.group.demand.rules.require.get(label) } else { None };
        let never = domain.is_none() && !excluded.group.may_suggest_label(label);
        if never || required.is_some_and(unlabelled) {
            return Some(format!("drop the max_skew of spread {label}"));
        }
        if domain.is_some() || relabelled {
            return raise;
        }
        let give = format!("give {} the label {label} with a new value", excluded.node_name());
        Some(raise.map_or(give.clone(), |raise| format!("{give} and {raise}")))
    }
}

impl HardRule for MaxSkew {
    fn name(&self, world: &World) -> String {
        format!("spread {} max_skew {}", world.column(self.label).label, self.max)
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        self.skew(state, node).is_some_and(|skew| skew <= self.max)
    }

    fn retain_admitted(&self, state: &State, nodes: &mut Vec<NodeId>) {
        let column = state.world.column(self.label);
        let tally = state.tally(self.service);
        let min_count = self.min_count(state);
        nodes.retain(|node| {
            let domain = column.domain(*node);
            domain.is_some_and(|domain| tally.count_in_domain(self.slot, domain) < self.max.saturating_add(min_count))
        });
    }

    fn applies_to(&self) -> AppliesTo {
        AppliesTo::Scheduling
    }

    fn may_admit_later(&self) -> bool {
        true
    }

    fn prepare(&self, state: &mut State) {
        state.cache_min_count(self.service, self.slot, self.label, &self.rules);
    }

    fn feasibility_version(&self, state: &State) -> u64 {
        self.min_count(state).into()
    }

    fn label(&self) -> Option<LabelId> {
        Some(self.label)
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        format!("too many replicas are {}", state.world.column(self.label).location(node))
    }

    fn distance(&self, state: &State, node: NodeId) -> u64 {
        self.skew(state, node).map_or(u64::MAX, u64::from)
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let text = match self.skew(excluded.state, excluded.node) {
            Some(skew) => self.raise(excluded.state, skew),
            None => self.remedy_once_eligible(excluded, false).unwrap_or_default(),
        };
        Remedy::new(text, NewNodeValue::Excessive)
    }

    /// Assumes that the smallest domain has no replicas: a remedy that makes this node count may make others count too,
    /// whose domains are empty.
    fn extra_remedy(&self, excluded: &ExcludedNode<'_>, relabelled: bool) -> Option<Remedy> {
        let text = self.remedy_once_eligible(excluded, relabelled)?;
        Some(Remedy::new(text, NewNodeValue::Excessive))
    }

    fn affected_by_remedies(&self, state: &State, node: NodeId, relabelled: bool) -> bool {
        relabelled || !state.is_eligible(node, &self.rules)
    }

    fn similar_node(&self, _state: &State, _node: NodeId) -> SimilarNode {
        SimilarNode::Rejected
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Condition, Cpu, ReplicaIndex, Spread};
    use insta::assert_snapshot;

    use crate::examples::{counts, prefer, solved, three, with};

    #[test]
    fn max_skew_is_enforced() {
        let mut fleet = three();
        let mut web = with(|web| {
            web.indexes = ReplicaIndex::first(6).collect();
            web.rules.spread = vec![Spread { max_skew: Some(2), weight: Some(0), ..Spread::over("zone") }];
            web.rules.prefer = vec![prefer("zone", "a", 50)];
        });
        fleet.add_service("web", [web.clone()]);
        assert_eq!(counts(&fleet), [2, 2, 2]);
        // Only domains that the service may be in count.
        web.rules.require.insert("zone".into(), Condition::one_of(["a"]));
        fleet.add_service("web", [web.clone()]);
        assert_eq!(counts(&fleet), [3, 3, 0]);
        web.rules.require.clear();
        fleet.host("n3").cpu = Cpu::from_millis(100);
        fleet.add_service("web", [web]);
        assert_snapshot!(solved(&fleet), @"
        web/0 → n1: new replica
        web/1 → n2: new replica
        web/2 nowhere:
          cpu excludes 1 (n3): lower cpu to 100m (n3 has that free)
          spread zone max_skew 2 excludes 2 (n1 n2): raise max_skew of spread zone to 3
        web/3 nowhere:
          cpu excludes 1 (n3): lower cpu to 100m (n3 has that free)
          spread zone max_skew 2 excludes 2 (n1 n2): raise max_skew of spread zone to 3
        web/4 nowhere:
          cpu excludes 1 (n3): lower cpu to 100m (n3 has that free)
          spread zone max_skew 2 excludes 2 (n1 n2): raise max_skew of spread zone to 3
        web/5 nowhere:
          cpu excludes 1 (n3): lower cpu to 100m (n3 has that free)
          spread zone max_skew 2 excludes 2 (n1 n2): raise max_skew of spread zone to 3
        ");
    }
}
