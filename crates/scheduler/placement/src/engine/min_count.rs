use icefield_spec::Rules;

use super::id::{LabelId, NodeId, ServiceId};
use super::state::State;
use crate::Schedulability;

impl State {
    /// Returns the smallest number of replicas that `service` has in a domain of `label`, among the domains that `rules` allow.
    pub(crate) fn min_count(&self, service: ServiceId, slot: usize, label: LabelId, rules: &Rules) -> u32 {
        self.tally(service).min_count(slot, || self.eligible(label, rules))
    }

    /// Caches [`Self::min_count`] until the decision is undone.
    pub(crate) fn cache_min_count(&mut self, service: ServiceId, slot: usize, label: LabelId, rules: &Rules) {
        if !self.cached_min_counts.contains(&service) {
            self.cached_min_counts.push(service);
        }
        let eligible = self.eligible(label, rules);
        self.tallies[service.at()].cache_min_count(slot, eligible);
    }

    /// Returns, per domain of `label`, whether it has an eligible node; see [`Self::is_eligible`].
    pub(crate) fn eligible(&self, label: LabelId, rules: &Rules) -> Vec<bool> {
        let column = self.world.column(label);
        let mut eligible = vec![false; column.len()];
        for node in self.world.order() {
            if let Some(domain) = column.domain(*node) {
                eligible[domain.at()] = eligible[domain.at()] || self.is_eligible(*node, rules);
            }
        }
        eligible
    }

    /// True if `rules` admit `node` and the node keeps its replicas.
    pub(crate) fn is_eligible(&self, node: NodeId, rules: &Rules) -> bool {
        let Some(host) = &self.world.node(node).host else { return false };
        let value = |label: &String| host.labels.get(label).map(String::as_str);
        host.schedulability <= Schedulability::Draining
            && rules.require.iter().all(|(label, condition)| condition.admits(value(label)))
            && host.taints.iter().all(|taint| rules.tolerate.contains(taint))
    }
}
