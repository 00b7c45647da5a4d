use super::{AppliesTo, ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::engine::{DomainId, LabelId, NodeId, ServiceId, State, World};

/// Hard rule: each domain has at most `max` replicas of the service, of all revisions. A node without the label takes none.
#[derive(Clone)]
pub(super) struct SpreadMax {
    service: ServiceId,
    label: LabelId,
    slot: usize,
    max: u32,
}

impl SpreadMax {
    pub(super) fn new(service: ServiceId, label: LabelId, slot: usize, max: u32) -> Self {
        Self { service, label, slot, max }
    }

    /// Lowers the limit to `max`, if that is less: of two limits for the same label, the lower one implies the other.
    pub(super) fn lower(&mut self, max: u32) {
        self.max = self.max.min(max);
    }

    pub(super) fn has_label(&self, label: LabelId) -> bool {
        self.label == label
    }

    /// Returns the limit that one more replica on `node` would require if the node were in `domain`. `None` if the current limit is enough.
    ///
    /// A node that gets another label value takes its replicas along into the new domain.
    pub(super) fn required_limit(&self, state: &State, node: NodeId, domain: Option<DomainId>) -> Option<u32> {
        let tally = state.tally(self.service);
        let brought = if self.domain(state, node) == domain { 0 } else { tally.count_on_node(node) };
        let count = domain.map_or(0, |domain| tally.count_in_domain(self.slot, domain)).saturating_add(brought);
        (count >= self.max).then(|| count.saturating_add(1))
    }

    fn domain(&self, state: &State, node: NodeId) -> Option<DomainId> {
        state.world.column(self.label).domain(node)
    }
}

impl HardRule for SpreadMax {
    fn name(&self, world: &World) -> String {
        format!("spread {} max {}", world.column(self.label).label, self.max)
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        let domain = self.domain(state, node);
        domain.is_some_and(|domain| state.tally(self.service).count_in_domain(self.slot, domain) < self.max)
    }

    fn label(&self) -> Option<LabelId> {
        Some(self.label)
    }

    fn spans_nodes(&self) -> bool {
        true
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        let column = state.world.column(self.label);
        match column.value(node) {
            Some(_) if self.max == 1 => format!("at most 1 replica may be {}", column.location(node)),
            Some(_) => format!("at most {} replicas may be {}", self.max, column.location(node)),
            None => format!("{} has no label {}", state.world.name(node), column.label),
        }
    }

    fn distance(&self, state: &State, node: NodeId) -> u64 {
        match self.domain(state, node) {
            Some(domain) => state.tally(self.service).count_in_domain(self.slot, domain).into(),
            None => u64::MAX,
        }
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let column = excluded.state.world.column(self.label);
        let label = column.label.as_str();
        let node = excluded.node_name();
        let raise = |to: u32| format!("raise max of spread {label} to {to}");
        let needed = self.required_limit(excluded.state, excluded.node, self.domain(excluded.state, excluded.node));
        if column.value(excluded.node).is_some() {
            let raise = raise(needed.unwrap_or(self.max));
            let group = excluded.group;
            let required = group.requires(label) || group.requires("node") || !group.demand.pins.is_empty();
            // Rules about other services, or about the replicas in other domains, may reject a node in another domain.
            let others =
                group.hard.iter().any(|rule| rule.applies_to() == AppliesTo::AllOncePlaced || rule.may_admit_later());
            let may_differ = excluded.only_rule && self.max > 0 && !required && !others;
            return match label {
                "node" => Remedy::new(raise, NewNodeValue::Equal),
                _ if may_differ => Remedy::new(
                    format!("{raise}, or add a node like {node} in another {label}"),
                    NewNodeValue::Excessive,
                ),
                _ => Remedy::new(raise, NewNodeValue::Excessive),
            };
        }
        let text = match needed {
            _ if !excluded.group.may_suggest_label(label) => format!("drop the max of spread {label}"),
            Some(to) => format!("give {node} the label {label} with a new value and {}", raise(to)),
            None => format!("give {node} the label {label} with a new value"),
        };
        Remedy::new(text, NewNodeValue::Excessive)
    }

    fn similar_node(&self, state: &State, node: NodeId) -> SimilarNode {
        let own_domain = state.world.column(self.label).label == "node" && self.max > 0;
        if own_domain || self.admits(state, node) { SimilarNode::Admitted } else { SimilarNode::Rejected }
    }
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;

    use crate::examples::{solution, spread, three};
    use crate::fleet::demand;

    #[test]
    fn limits_of_a_spread() {
        let mut fleet = three();
        let mut zones = demand(3);
        zones.rules.spread = vec![spread("zone", Some(1))];
        let mut nodes = demand(4);
        nodes.rules.spread = vec![spread("node", Some(1))];
        let mut disks = demand(3);
        disks.rules.spread = vec![spread("disk", Some(1))];
        fleet.add_service("disks", [disks]).add_service("nodes", [nodes]).add_service("zones", [zones]);
        let text = solution(&fleet.solve());
        let nowhere = text.split_once("disks/2 nowhere").unwrap().1;
        assert_snapshot!(nowhere, @"
        :
          spread disk max 1 excludes 3 (n1 n2 n3): raise max of spread disk to 2, or add a node like n1 in another disk
        nodes/3 nowhere:
          spread node max 1 excludes 3 (n1 n2 n3): raise max of spread node to 2, or add a node like n1
        zones/2 nowhere:
          spread zone max 1 excludes 3 (n1 n2 n3): raise max of spread zone to 2, or add a node like n1 in another zone
        ");
    }
}
